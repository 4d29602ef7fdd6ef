import { describe, expect, test } from "bun:test";
import { closedGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { isTailnetSession, planSettings } from "../../../../src/membership/up/tailscale-settings.ts";
import { parsePrefs, parseStatus } from "../../../../src/tailnet/cli/tailnet.ts";
import { fakeHost } from "../../fake-host.ts";
import type { OPTIONS } from "./options.ts";

const STATUS = JSON.stringify({
  Version: "1.102.3",
  TUN: true,
  BackendState: "Running",
  Self: { DNSName: "pve1.tail1.ts.net.", TailscaleIPs: ["100.64.0.1"], Tags: ["tag:tailmox"] },
  Peer: {
    k: { DNSName: "nas.tail1.ts.net.", TailscaleIPs: ["100.64.0.9"], PrimaryRoutes: ["192.168.5.0/24"] },
  },
});
const ROUTED =
  "nfs: far\n\tserver 192.168.5.2\nnfs: tail\n\tserver 100.64.0.9\nnfs: lan\n\tserver 10.0.0.2\n";
const route = (dev: string) => JSON.stringify([{ dst: "x", dev, table: "52" }]);

interface Case {
  readonly prefs: object;
  readonly files?: Record<string, string>;
  readonly acceptRisks?: typeof OPTIONS.acceptRisks;
  /** What ss says: who is connected to ssh and the web page. */
  readonly connected?: string;
}

/** What was said, and which settings the plan changes. */
async function plan({ prefs, files = {}, acceptRisks = [], connected = "" }: Case) {
  const fake = fakeHost(files, {
    "tailscale status": STATUS,
    "tailscale debug": JSON.stringify(prefs),
    "ip -json route get 192.168.5.2": route("tailscale0"),
    "ip -json route get fd00:5::2": route("tailscale0"),
    "ip -json route get": route("eno1"),
    "getent ahosts": "",
    "ss -Htn": connected,
  });
  const said: string[] = [];
  const progress = { note: (...lines: readonly string[]) => said.push(...lines) };
  const host = openHost(fake.transport, closedGate, noJournal);
  const status = parseStatus(STATUS);
  const parsed = parsePrefs(JSON.stringify(prefs));
  if (!status || !parsed) throw new Error("the test's own answers cannot be read");
  const tailnet = { status, prefs: parsed, address: "100.64.0.1" };
  const steps = await planSettings(host, tailnet, { acceptRisks }, progress);
  return { said: said.join("\n"), sets: steps.map(({ title }) => title) };
}

describe("the settings of an existing login", () => {
  test("are not mentioned if they are harmless", async () => {
    expect(await plan({ prefs: {} })).toEqual({ said: "", sets: [] });
  });

  test("are disabled if nothing depends on them", async () => {
    const prefs = { RouteAll: true, CorpDNS: true, ShieldsUp: true, AutoUpdate: { Apply: true } };
    expect((await plan({ prefs })).sets).toEqual([
      "tailscale set --accept-routes=false",
      "tailscale set --accept-dns=false",
      "tailscale set --shields-up=false",
      "tailscale set --auto-update=false",
    ]);
  });

  test("stay enabled if something depends on them, which is named", async () => {
    const files = { "/etc/pve/storage.cfg": ROUTED };
    const { said, sets } = await plan({ prefs: { RouteAll: true }, files });
    expect(sets).toEqual([]);
    expect(said).toContain('storage "far" (192.168.5.2: 192.168.5.2 is reached through a subnet route)');
    expect(said).not.toContain('"tail"');
    expect(said).not.toContain('"lan"');
    const dns = await plan({
      prefs: { CorpDNS: true },
      files: { "/etc/fstab": "nas:/x /mnt nfs\n", "/etc/hosts": "" },
    });
    expect(dns).toMatchObject({ sets: [], said: expect.stringContaining("mount /mnt (nas: only MagicDNS") });
  });

  test.each(["192.168.5.2", "fd00:5::2", "unresolved.example"])(
    "accept-routes stays on for the server %s until its tailnet address is used, as advised",
    async (server) => {
      const planWith = (address: string) =>
        plan({
          prefs: { RouteAll: true },
          files: { "/etc/pve/storage.cfg": `pbs: vault\n\tserver ${address}\n` },
        });
      expect(await planWith(server)).toEqual({
        sets: [],
        said: expect.stringMatching(/Fix: leave it enabled until .* tailnet address/),
      });
      expect((await planWith("100.64.0.9")).sets).toEqual(["tailscale set --accept-routes=false"]);
    },
  );

  test("accept-routes stays on while somebody is logged in by a subnet route, unless that risk is accepted", async () => {
    const prefs = { RouteAll: true };
    const connected = "0 0 [::ffff:100.64.0.1]:8006 [::ffff:192.168.5.2]:50000\n";
    const kept = await plan({ prefs, connected });
    expect(kept.sets).toEqual([]);
    expect(kept.said).toContain("Disabling it would disconnect the session from 192.168.5.2");
    expect(kept.said).toContain("--accept-risk lose-ssh");
    const taken = await plan({ prefs, connected, acceptRisks: ["lose-ssh"] });
    expect(taken.sets).toEqual(["tailscale set --accept-routes=false"]);
    for (const from of ["192.168.1.5", "100.64.0.9", "[fd7a:115c:a1e0::9]"]) {
      const other = await plan({ prefs, connected: `0 0 192.168.1.11:22 ${from}:50000\n` });
      expect(other.sets).toHaveLength(1);
    }
  });

  test("Tailscale SSH stays on while the session comes through it, unless that risk is accepted", async () => {
    const before = process.env.SSH_CONNECTION;
    process.env.SSH_CONNECTION = "100.64.0.7 50000 100.64.0.1 22";
    try {
      const kept = await plan({ prefs: { RunSSH: true } });
      expect(kept).toMatchObject({ sets: [], said: expect.stringContaining("--accept-risk lose-ssh") });
      const taken = await plan({ prefs: { RunSSH: true }, acceptRisks: ["lose-ssh"] });
      expect(taken.sets).toEqual(["tailscale set --ssh=false"]);
    } finally {
      if (before === undefined) delete process.env.SSH_CONNECTION;
      else process.env.SSH_CONNECTION = before;
    }
  });
});

test("a Tailscale SSH session is recognized by its parent processes, even if sudo hides the environment", async () => {
  const statuses: Record<string, string> = {
    "/proc/30/status": "Name:\tsudo\nPPid:\t20\n",
    "/proc/20/status": "Name:\tbash\nPPid:\t10\n",
    "/proc/10/status": "Name:\ttailscaled\nPPid:\t1\n",
  };
  const through = (ssh: string | undefined, pid: number) =>
    isTailnetSession({ text: async (path) => statuses[path] }, "100.64.0.1", { ssh, pid });
  expect(await through(undefined, 30)).toBe(true);
  expect(await through(undefined, 1)).toBe(false);
  expect(await through("192.168.1.5 50000 192.168.1.11 22", 1)).toBe(false);
  expect(await through("100.64.0.7 50000 100.64.0.1 22", 1)).toBe(true);
});
