import { describe, expect, test } from "bun:test";
import { planRestoredHosts } from "../../../../src/cluster/access/hosts-steps.ts";
import { UserError } from "../../../../src/errors.ts";
import { HOSTS_TEMPLATE } from "../../../../src/host/cloud-init.ts";
import { closedGate, openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { undo } from "../../../../src/membership/up/undo.ts";
import { DROP_IN_PATH } from "../../../../src/parts/managed.ts";
import { SHAPER } from "../../../../src/state/records/bandwidth.ts";
import { pathsDeletedBy } from "../../../../src/state/registry/clean-up.ts";
import { LIST_PATH, sourcesList } from "../../../../src/tailnet/cli/login.ts";
import { type Answers, fakeHost } from "../../fake-host.ts";
import { silentProgress } from "./options.ts";

const MISSING = { exitCode: null, stderr: "spawn tailscale ENOENT" };
const BEFORE = "127.0.0.1 localhost\n192.168.1.11 pve1.lan pve1\n";
const ORDER = "# Written by tailmox.\n[Unit]\nAfter=tailscaled.service\n";
const EDITED = `127.0.0.1 localhost
192.168.1.11 pve1.lan
# BEGIN tailmox: addresses in the tailnet. tailmox rewrites these lines.
100.64.0.1 pve1.lan pve1
# END tailmox
`;
const CLEAN = {
  "/etc/os-release": 'VERSION_ID="13"\nVERSION_CODENAME=trixie\n',
  "/etc/hosts": BEFORE,
  "/etc/pve/.members": '{"nodename": "pve1", "version": 1}',
};
const CHANGED = {
  ...CLEAN,
  "/etc/hosts": EDITED,
  "/var/lib/tailmox/backups/hosts-2026-01-01": BEFORE,
  [DROP_IN_PATH]: ORDER,
  [LIST_PATH]: sourcesList("trixie"),
  [SHAPER]: "#!/bin/sh\n",
};
const ANSWERS: Answers = {
  pveversion: "pve-manager/9.1.2/9d436f37a0ac4172 (running kernel: 6.17.2-1-pve)\n",
  "uname -n": "pve1\n",
  "pvesh get": "{}",
  "systemctl show": "ActiveState=inactive\n",
  journalctl: "resolved node name 'pve1' to '100.64.0.1' for default node IP address\n",
  "tailscale status": MISSING,
  "tailscale debug": MISSING,
  "dpkg-query -W": { exitCode: 1, stderr: "dpkg-query: no packages found matching tailmox" },
  "/usr/bin/tailmox --version": "tailmox 0.2.0\n",
};

async function runUndo(
  files: Record<string, string>,
  {
    dryRun = false,
    yes = true,
    tailscale = false,
    more = {},
  }: { dryRun?: boolean; yes?: boolean; tailscale?: boolean; more?: Answers } = {},
) {
  const fake = fakeHost(files, { ...ANSWERS, ...more }, (line, _, answers) => {
    if (line === "systemctl restart pve-cluster") {
      answers.journalctl = "resolved node name 'pve1' to '192.168.1.11' for default node IP address\n";
    }
    return undefined;
  });
  const host = openHost(fake.transport, dryRun ? closedGate : openGate(noJournal), noJournal);
  const options = { tailscale, acceptRisks: [], yes, dryRun };
  const ui = { progress: silentProgress, ask: undefined, journal: noJournal };
  return { fake, result: await undo(host, options, ui), again: () => undo(host, options, ui) };
}

test("undo reverts what up changed, and then has nothing left to do", async () => {
  const { fake, result, again } = await runUndo(CHANGED);
  expect(result.outcome).toBe("undone");
  expect(await fake.transport.text("/etc/hosts")).toBe(BEFORE);
  expect(await fake.transport.text(DROP_IN_PATH)).toBeUndefined();
  expect(await fake.transport.text(LIST_PATH)).toBeUndefined();
  expect(await fake.transport.text(SHAPER)).toBeUndefined();
  expect(await again()).toMatchObject({ outcome: "nothing to do", steps: [] });
});

test("a dry run shows the same steps and changes nothing", async () => {
  const { fake, result } = await runUndo(CHANGED, { dryRun: true });
  expect(result.steps).toEqual((await runUndo(CHANGED)).result.steps);
  expect(fake.changes).toEqual([]);
});

test("Tailscale stays while the web interface is open through it, because undo may be running in its shell", async () => {
  const status = { Version: "1", BackendState: "Running", Self: { TailscaleIPs: ["100.64.0.1"] } };
  const more = {
    "tailscale status": JSON.stringify(status),
    "tailscale debug": "{}",
    "tailscale serve status": "{}",
    "ss -Htn": "0 0 [::ffff:100.64.0.1]:8006 [::ffff:100.64.0.9]:50000\n",
    "ip -json route get 100.64.0.9": JSON.stringify([{ dev: "tailscale0" }]),
  };
  const refused = runUndo(CLEAN, { tailscale: true, more });
  await expect(refused).rejects.toMatchObject({ fix: expect.stringContaining("--accept-risk lose-ssh") });
  const atHome = await runUndo(CLEAN, { tailscale: true, more: { ...more, "ss -Htn": "" } });
  expect(atHome.result.outcome).toBe("undone");
});

test("a host that tailmox never changed is left alone", async () => {
  const { fake, result } = await runUndo(CLEAN);
  expect(result.outcome).toBe("nothing to do");
  expect(fake.changes).toEqual([]);
});

test("the LAN fallback is removed although a purge has deleted its configuration", async () => {
  const left = {
    "/etc/systemd/system/tailmox-house.service": "[Unit]\n",
    "/var/lib/tailmox/house.sh": "#\n",
  };
  const { fake } = await runUndo({ ...CLEAN, ...left });
  expect(fake.changes).toContain("run systemctl disable --quiet --now tailmox-house.service");
  for (const path of Object.keys(left)) expect(await fake.transport.text(path)).toBeUndefined();
});

test.each<[string, Answers, string | null]>([
  ["a package", { "dpkg-query -W": "installed" }, "apt purge tailmox"],
  ["a binary that up HOST... copied", {}, "rm /usr/bin/tailmox"],
  ["a binary where a package was removed", { "dpkg-query -W": "config-files" }, "rm /usr/bin/tailmox"],
  ["a host without tailmox", { "/usr/bin/tailmox --version": MISSING }, null],
])("the command to uninstall fits %s", async (_, more, command) => {
  expect((await runUndo(CHANGED, { more })).result.uninstall).toBe(command);
});

test("undo refuses before any change if no backup has an address for the node", async () => {
  const lost = { ...CHANGED, "/etc/hosts": EDITED.replace("192.168.1.11 pve1.lan\n", "") };
  const { "/var/lib/tailmox/backups/hosts-2026-01-01": _, ...files } = lost;
  const refused: unknown = await runUndo(files).catch((error: unknown) => error);
  expect(refused instanceof UserError && refused.code).toBe("E_UNDO_HOSTS");
});

test("a Service for the web interface is withdrawn, and any other stays", async () => {
  const serving = (label: string, proxy: string) => ({
    TCP: { "443": { HTTPS: true } },
    Web: { [`${label}.ts.net:443`]: { Handlers: { "/": { Proxy: proxy } } } },
  });
  const services = {
    "svc:tailmox": serving("tailmox", "https+insecure://127.0.0.1:8006"),
    "svc:files": serving("files", "http://127.0.0.1:80"),
  };
  const status = {
    Version: "1.102.3",
    BackendState: "Running",
    Self: { DNSName: "pve1.ts.net.", TailscaleIPs: ["100.64.0.1"] },
  };
  const more = {
    "tailscale status": JSON.stringify(status),
    "tailscale debug": "{}",
    "tailscale serve status": JSON.stringify({ Services: services }),
  };
  const { fake } = await runUndo(CLEAN, { more });
  expect(fake.changes).toEqual(["run tailscale serve clear svc:tailmox"]);
});

test("cloud-init's template is restored", async () => {
  const before = "127.0.1.1 {{fqdn}} {{hostname}}\n127.0.0.1 localhost\n";
  const [, block = ""] = EDITED.split("192.168.1.11 pve1.lan\n");
  const files = {
    ...CHANGED,
    [HOSTS_TEMPLATE]: `127.0.0.1 localhost\n${block}`,
    "/var/lib/tailmox/backups/template-2026-01-01": before,
  };
  const { fake } = await runUndo(files);
  expect(await fake.transport.text(HOSTS_TEMPLATE)).toBe(before);
});

test("a node whose cluster uses the tailnet is refused", async () => {
  const conf =
    "nodelist {\n  node {\n    name: pve1\n    nodeid: 1\n    ring0_addr: 100.64.0.1\n  }\n}\ntotem {\n  cluster_name: tailmox\n}\n";
  const cluster = { name: "tailmox", version: 1, nodes: 1, quorate: 1 };
  const files = {
    ...CHANGED,
    "/etc/pve/.members": JSON.stringify({ nodename: "pve1", version: 3, cluster }),
    "/etc/pve/corosync.conf": conf,
    "/etc/corosync/corosync.conf": conf,
  };
  await expect(runUndo(files)).rejects.toMatchObject({ code: "E_UNDO_MEMBER" });
});

test("without --yes and without a terminal, undo is refused", async () => {
  await expect(runUndo(CHANGED, { yes: false })).rejects.toMatchObject({ code: "E_NOT_AGREED" });
});

test("a standalone host loses every file that the registry marks for deletion by undo", async () => {
  const paths = pathsDeletedBy("undo");
  expect(paths).not.toBeEmpty();
  const { fake } = await runUndo({ ...CLEAN, ...Object.fromEntries(paths.map((path) => [path, "{}\n"])) });
  for (const path of paths) expect(await fake.transport.text(path)).toBeUndefined();
});

describe("after the LAN address has changed", () => {
  const network = (address: string, gateway: string): Answers => ({
    "ip -json address": JSON.stringify([
      { ifname: "vmbr1", addr_info: [{ local: "10.10.10.1", prefixlen: 24 }] },
      { ifname: "vmbr0", addr_info: [{ local: address, prefixlen: 24 }] },
    ]),
    "ip -json route": JSON.stringify([{ gateway }]),
  });
  const restored = async (hosts: string, answers: Answers) =>
    (await planRestoredHosts(fakeHost({ ...CHANGED, "/etc/hosts": hosts }, answers).transport, "pve1"))?.text;

  test.each([
    ["within its network", EDITED, "192.168.1.99", ""],
    ["to another network", EDITED, "172.16.0.9", "172.16.0.1"],
    [
      "and the owner has corrected pve1.lan",
      EDITED.replace("192.168.1.11", "172.16.0.9"),
      "172.16.0.9",
      "10.10.10.2",
    ],
    ["twice", EDITED.replace("192.168.1.11", "192.168.5.5"), "172.16.0.9", "172.16.0.1"],
  ])("%s, the name points to the new one", async (_, hosts, address, gateway) => {
    const expected = BEFORE.replace("192.168.1.11", address);
    expect(await restored(hosts, network(address, gateway))).toBe(expected);
    expect(await restored(`${hosts}10.0.0.9 nas\n`, network(address, gateway))).toBe(
      `${expected}10.0.0.9 nas\n`,
    );
  });

  test("undo does not guess between two networks", async () => {
    await expect(restored(EDITED, network("172.16.0.9", ""))).rejects.toMatchObject({ code: "E_UNDO_HOSTS" });
  });
});
