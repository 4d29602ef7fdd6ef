import { expect, test } from "bun:test";
import { clean, collectSupportFiles } from "../../../src/health/support.ts";
import { LEAVE_STATE } from "../../../src/state/records/leave.ts";
import { simulate } from "../../sim/simulator.ts";
import { cpuMsOf } from "../cpu-time.ts";

/** `tailscale status --json` of a tailnet that belongs to a person, as far as it names her. */
const STATUS = `{
  "BackendState": "Running",
  "AuthURL": "",
  "Self": { "HostName": "pve1", "UserID": 6187224, "TailscaleIPs": ["100.64.0.1"] },
  "CurrentTailnet": {
    "Name": "hidden@example.com",
    "MagicDNSSuffix": "tail1234.ts.net"
  },
  "User": {
    "6187224": {
      "ID": 6187224,
      "LoginName": "hidden@github",
      "DisplayName": "Hidden Person",
      "ProfilePicURL": "https://avatars.example.com/u/hidden?s=96"
    }
  }
}`;

test.each([
  ["where a host can be logged in, as tailscaled logs it", "AuthURL is https://login.example.com/a/hidden"],
  ["the same of headscale", 'authURL=http://10.0.0.5:8080/register/hidden","next'],
  ["the same in Tailscale's status", '{"AuthURL": "https://login.example.com/a/hidden"}'],
  ["corosync's key in its configuration", "totem {\n  key: hidden\n  version: 2\n}"],
  ["the same with a blank before the colon", "totem {\n\tkey : hidden\n  version: 2\n}"],
  ["the same in a line of a log", '{"text":"totem {\\n  key: hidden\\n}"}'],
  ["a key of the tailnet", "RegisterReq: tskey-auth-hidden"],
  ["a node's private key", '"PrivateNodeKey": "privkey:0123456789abcdef"'],
  ["a ticket of Proxmox", "Cookie: PVEAuthCookie=PVE:root@pam:65A1B2C3::hidden+b="],
  ["the users of the tailnet", STATUS],
  ["who is logged in, in Tailscale's settings", '{ "ProfileName": "hidden", "OperatorUser": "hidden" }'],
  ["who is logged in, in tailscaled's log", "self: [2T3hu] auth=machine-authorized u=hidden@example.com []"],
  ["whom a policy lets in, in tailmox's log", '{"argv":["--admins","hidden.person+pve@mail.example.com"]}'],
])("the archive for whoever helps does not have %s", (_, text) => {
  expect(clean(text)).not.toMatch(/hidden|0123456789abcdef/i);
});

test.each([
  "magicsock: derp-4 connected; see https://tailscale.com/s/dns-fight\n  version: 2\n",
  "ssh root@pve2.example.lan: root@100.64.0.2 answers, root@pam is logged in\n",
  "Started user@0.service, and the key of pve2: corosync reads keyfile: /etc/corosync/authkey\n",
])("the archive has what else stands in a log: %s", (text) => {
  expect(clean(text)).toBe(text);
});

test("a text that somebody made for it does not keep it busy", () => {
  const text = `${"a".repeat(1_000_000)} ${"a@".repeat(300_000)} ${"a.".repeat(300_000)}`;
  expect(cpuMsOf(() => clean(text))).toBeLessThan(5_000);
});

test("the archive has all of doctor's findings, also those about a state file", () =>
  simulate({}, async (sim) => {
    sim.node("pve1").write(LEAVE_STATE.path, "{");
    // The simulator has no logs.
    sim.interceptors.unshift((line) => (line.includes("/var/log/tailmox.log") ? { exitCode: 1 } : undefined));
    const { files } = await sim.run("pve1", collectSupportFiles);
    expect(files["doctor.txt"]).toContain(LEAVE_STATE.path);
  }));
