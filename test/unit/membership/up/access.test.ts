import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { parseSs, parseWho, readAdministrators } from "../../../../src/membership/up/lockout.ts";
import { lockedOut, parseFirewall } from "../../../../src/pve/firewall.ts";
import { cpuMsOf } from "../../cpu-time.ts";

const LAN = { who: "this host's LAN", from: "192.168.1.0/24" };
const ADMIN = { who: "an administrator who is logged in", from: "203.0.113.7" };
const PEER = { who: "pve2", from: "100.64.0.2" };

function out(cluster: string, { host = "", tailscaleFirst = true } = {}) {
  const firewall = { cluster: parseFirewall(cluster), host: parseFirewall(host), tailscaleFirst };
  return lockedOut(firewall, [LAN, ADMIN, PEER]).map(({ who }) => who);
}

const ON = "[OPTIONS]\nenable: 1\n";

describe("Proxmox's firewall", () => {
  test("locks nobody out if it is disabled for the datacenter or this host, or accepts everything", () => {
    expect(out("")).toEqual([]);
    expect(out("[OPTIONS]\nenable: 0\n")).toEqual([]);
    expect(out(ON, { host: "[OPTIONS]\nenable: 0\n" })).toEqual([]);
    expect(out(`${ON}policy_in: ACCEPT\n`)).toEqual([]);
  });

  test("locks out the LAN and the administrator, but not the tailnet, which Tailscale accepts first", () => {
    expect(out(ON)).toEqual([LAN.who, ADMIN.who]);
  });

  test("accepts the networks, addresses and aliases in the set management, with comments", () => {
    const set = `${ON}[ALIASES]\nlan 192.168.0.0/16 # all of it\n[IPSET management] # mine\ndc/LAN\n203.0.113.7\n`;
    expect(out(set)).toEqual([]);
    expect(out(`${ON}[ALIASES]\nlocal_network 192.168.1.0/24\n`)).toEqual([ADMIN.who]);
    expect(out(`${ON}[IPSET other]\n192.168.1.0/24\n`)).toEqual([LAN.who, ADMIN.who]);
  });

  test("locks out what the set excludes, and a LAN of which it contains only a part", () => {
    const set = `${ON}[IPSET management]\n192.168.1.0/24\n203.0.113.0/24\n! 203.0.113.7\n`;
    expect(out(set)).toEqual([ADMIN.who]);
    expect(out(`${ON}[IPSET management]\n192.168.1.0/25\n203.0.113.7\n`)).toEqual([LAN.who]);
  });

  test("also locks out peers if its rules apply to the tunnel", () => {
    const set = `${ON}[IPSET management]\n192.168.1.0/24\n203.0.113.7\n`;
    expect(out(set, { host: "[OPTIONS]\nnftables: 1\n" })).toEqual([PEER.who]);
    expect(out(set, { tailscaleFirst: false })).toEqual([PEER.who]);
    expect(out(`${set}100.64.0.0/10\n`, { tailscaleFirst: false })).toEqual([]);
  });

  test("accepts nobody who is not listed, whatever the file contains (property)", async () => {
    const word = fc.constantFrom(
      "[OPTIONS]",
      "[IPSET management]",
      "[RULES]",
      "enable: 1",
      "lan",
      "!",
      "#",
      "10.0.0.0/8",
    );
    const text = fc.array(fc.oneof(word, fc.string())).map((lines) => lines.join("\n"));
    await fc.assert(
      fc.property(text, (some) => {
        const { management } = parseFirewall(some);
        expect(management.every(({ bits }) => bits >= 0)).toBe(true);
        expect(out(`[IPSET management]\n10.0.0.0/8\n[RULES]\n${some.replaceAll("[", "(")}\n${ON}`)).toEqual([
          LAN.who,
          ADMIN.who,
        ]);
      }),
    );
  });
});

test("administrators are found through the session, who and open connections, without host names", async () => {
  const who =
    "root     pts/0        2026-11-23 08:48 (203.0.113.7)\nroot     tty1         2026-11-23 08:00\n" +
    "root     pts/1        2026-11-23 08:48 (laptop.lan)\nroot     pts/2        2026-11-23 (fe80::1%vmbr0)\n";
  const ss =
    "0      0      192.168.1.11:22           203.0.113.7:50022\n" +
    "0      36     [::ffff:192.168.1.11]:8006 [::ffff:203.0.113.8]:50023\n" +
    "0      0      [fe80::2%vmbr0]:22        [fe80::3%vmbr0]:50024\n" +
    "0      0      [::ffff:127.0.0.1]:8006   [::ffff:127.0.0.1]:50025\n";
  expect(parseWho(who)).toEqual(["203.0.113.7", "laptop.lan", "fe80::1"]);
  const reader = {
    name: "pve1",
    run: async ([program]: readonly string[]) => {
      const stdout = program === "who" ? who : ss;
      return { argv: [], exitCode: 0, stdout, stderr: "", timedOut: false, durationMs: 1 };
    },
  };
  const found = await readAdministrators(reader, "198.51.100.4 50000 192.168.1.11 22");
  expect(found).toEqual(["198.51.100.4", "203.0.113.7", "fe80::1", "203.0.113.8", "fe80::3"]);
});

test("a connection with a very long zone name is parsed quickly", () => {
  const line = `0 0 [fe80::2]:22 [fe80::3${"%x]".repeat(30_000)}y:50024\n`;
  expect(cpuMsOf(() => parseSs(line))).toBeLessThan(500);
});
