import { describe, expect, test } from "bun:test";
import { makeScreen } from "../../../../src/cli/screen.ts";
import { openCluster } from "../../../../src/cluster/cluster.ts";
import { closedGate, openGate } from "../../../../src/host/gate.ts";
import type { Host } from "../../../../src/host/host.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { planMigration } from "../../../../src/links/bandwidth/migration.ts";
import { applyShaping } from "../../../../src/links/bandwidth/plan.ts";
import { goesThroughTunnel } from "../../../../src/pve/datacenter.ts";
import { BANDWIDTH_FILE } from "../../../../src/state/records/bandwidth.ts";
import { NO_UPLINKS } from "../../../../src/state/uplinks.ts";
import { fakeHost } from "../../fake-host.ts";

test.each([
  ["type=insecure,network=100.64.0.0/10", true],
  ["insecure,network=100.64.0.0/10", true],
  ["network=100.64.0.0/10,type=insecure", true],
  ["secure,network=100.64.0.0/10", false],
  ["", false],
])("%p goes through the tunnel without a second encryption: %p", (setting, expected) => {
  expect(goesThroughTunnel(setting)).toBe(expected);
});

describe("Proxmox's migration setting", () => {
  const plan = (setting: string, addresses: number) => {
    const files = { "/etc/pve/datacenter.cfg": `keyboard: de\n${setting}` };
    const found = Array.from({ length: addresses }, (_, index) => ({
      ifname: "tailscale0",
      addr_info: [{ local: `100.64.${index}.12`, prefixlen: 32 }],
    }));
    const answers = { "ip -json address show to 100.64.0.0/10": JSON.stringify(found) };
    const host = openHost(fakeHost(files, answers).transport, closedGate, noJournal);
    return planMigration(host, [{ host, address: "127.0.0.1", shaping: "nothing", shaper: undefined }]);
  };

  test("is set where there is none, or only a type", async () => {
    expect(await plan("", 1)).toMatchObject({ kind: "set", from: "" });
    expect(await plan("migration: secure\n", 1)).toMatchObject({ kind: "set", from: "secure" });
  });

  test("is recorded before it is changed, so that undo works after an interrupted apply", async () => {
    const datacenter = "/etc/pve/datacenter.cfg";
    const fake = fakeHost(
      { [datacenter]: "migration: secure\n" },
      { "systemctl show": "" },
      (line, files) => {
        const [, value] = /--migration (\S+)$/.exec(line) ?? [];
        if (value !== undefined) files.set(datacenter, `migration: ${value}\n`);
        return undefined;
      },
    );
    const here = openHost(fake.transport, openGate(noJournal), noJournal);
    const hosts = [{ name: "pve1", nodeid: 1, address: "100.64.0.1", here: true }];
    const roster = { scope: { kind: "members", cluster: "tailmox" }, hosts } as const;
    const cluster = {
      ...openCluster(here),
      withLock: <T>(_: string, work: (node: Host) => Promise<T>) => work(here),
    };
    const ui = { progress: makeScreen({ write: () => true }), journal: noJournal, ask: undefined };
    const flags = { yes: true, dryRun: false, acceptRisk: [] };
    await applyShaping(cluster, { roster, nodes: [], uplinks: NO_UPLINKS }, flags, ui);
    const order = fake.changes.filter((change) => /tailmox-bandwidth.json|--migration/.test(change));
    expect(order).toEqual([
      // The first write records that shaping is on.
      `write ${BANDWIDTH_FILE}`,
      `write ${BANDWIDTH_FILE}`,
      "run pvesh set /cluster/options --migration type=insecure,network=100.64.0.0/10",
    ]);
    expect(await fake.transport.text(BANDWIDTH_FILE)).toContain('"migration": "secure"');
  });

  test("is left where somebody has chosen a network", async () => {
    const left = await plan("migration:\tsecure,network=10.0.0.0/24\n", 1);
    expect(left).toMatchObject({ kind: "left", why: expect.stringContaining("10.0.0.0/24") });
  });

  test("is left where Proxmox would find two addresses, or none", async () => {
    expect(await plan("", 0)).toEqual({ kind: "left", why: "pve1 has no address in 100.64.0.0/10" });
    const why = "pve1 has 2 addresses in 100.64.0.0/10: 100.64.0.12 and 100.64.1.12";
    expect(await plan("", 2)).toEqual({ kind: "left", why });
  });
});
