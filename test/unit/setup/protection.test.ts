/** What setup says about protection has to be true, before the join and after it. */

import { expect, test } from "bun:test";
import { switchNetwork } from "../../../src/guest-network/index.ts";
import { protectionAfterJoin } from "../../../src/setup/before-join.ts";
import { STAGES } from "../../../src/setup/setup.ts";
import { routesOf } from "../../sim/programs/routes.ts";
import { type Layout, simulate } from "../../sim/simulator.ts";
import { hostOf } from "../../sim/transport.ts";
import { owner, runSetup, setupWork } from "./simulated.ts";

const PAIR: Layout = { nodes: 2, namedSites: { home: ["pve1"], parents: ["pve2"] } };
const only = (...ids: readonly string[]) => STAGES.map(({ id }) => id).filter((id) => !ids.includes(id));
const THIN = "lvmthin: data\n\tthinpool data\n\tvgname pve\n";
const zfs = (pool: string, id = "data") => `zfspool: ${id}\n\tpool ${pool}\n`;

test.each([
  [
    /^Can be protected .*guest 100 of pve1.\n!! .* will lack \/dev\/sdb \(a passed-through disk\)/,
    THIN,
    THIN,
  ],
  [/^Can be protected/, zfs("rpool/data"), zfs("rpool/data")],
  [/^!! Not protected .*on the ZFS storage data, which pve2 does not have/, zfs("rpool/data"), zfs("tank")],
  [/^!! Not protected .*on LVM-thin \(data\), but pve2 has no such/, THIN, zfs("tank")],
  [/^!! Not protected .*neither ZFS nor LVM-thin/, "lvm: data\n\tvgname pve\n", THIN],
])("the plan of the join says %p", (expected, first, second) =>
  simulate({ nodes: 1, standalone: 1, storage: "both" }, async (sim) => {
    const [pve1, pve2] = [sim.node("pve1"), sim.node("pve2")];
    pve1.write("/etc/pve/storage.cfg", first);
    pve2.write("/etc/pve/storage.cfg", second);
    pve1.write("/etc/pve/nodes/pve1/qemu-server/100.conf", "scsi0: data:vm-100-disk-0\nscsi1: /dev/sdb\n");
    const host = hostOf({ node: pve2, process: pve2.system });
    const lines = await sim.run("pve1", async (cluster) =>
      protectionAfterJoin(host, { member: cluster.here, node: "pve2", cluster: await cluster.status() }),
    );
    expect(lines.join("\n")).toMatch(expected);
  }),
);

test("replication is not done while pools of different names leave a guest without a replica", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100");
    sim
      .node("pve1")
      .write(
        "/etc/pve/storage.cfg",
        `${zfs("rpool/data", "local-zfs")}\tnodes pve1\n\n${zfs("tank")}\tnodes pve2\n`,
      );
    const states = await runSetup(sim, { guide: owner(sim), skip: only("replication", "backups") });
    expect(states).toMatchObject({ replication: "waiting", backups: "waiting" });
    expect(sim.output.join()).toContain("!! Cannot replicate guest 100");
    expect(sim.output.join(" ").replace(/\s+/g, " ")).toContain("zpool import tank rpool");
  }));

test("the guest network is done only once the policy is known to approve its routes", () =>
  simulate(PAIR, async (sim) => {
    sim.interceptors.push((line) =>
      /dpkg-query .*(?:nftables|dnsmasq-base|conntrack)$/.test(line) ? { stdout: "installed" } : undefined,
    );
    await sim.addGuest("100", { address: "192.168.1.50" });
    const stateAfter = async (isAllowed: boolean) => {
      const tailnet = { allow: async () => isAllowed, keysFor: () => undefined };
      return (await runSetup(sim, { tailnet, skip: only("guest-network") }))["guest-network"];
    };
    expect(await stateAfter(false)).toBe("missing");
    expect(await stateAfter(true)).toBe("done");
    await sim.applySettings();
    expect(await stateAfter(false)).toBe("done");
  }));

test("without credentials, an existing guest network is judged by the routes that the nodes see", () =>
  simulate(PAIR, async (sim) => {
    sim.interceptors.push((line) =>
      /dpkg-query .*(?:nftables|dnsmasq-base|conntrack)$/.test(line) ? { stdout: "installed" } : undefined,
    );
    await sim.addGuest("100", { address: "192.168.1.50" });
    await sim.run("pve1", (cluster, ui) => switchNetwork(cluster, true, { yes: true, dryRun: false }, ui));
    const report = async () => {
      const tailnet = { allow: async () => false, keysFor: () => undefined };
      const stages = await sim.run("pve2", setupWork(sim, { tailnet, skip: only("guest-network") }));
      return stages
        .flatMap(({ id, state, detail }) => (id === "guest-network" ? `${state}: ${detail}` : []))
        .join();
    };
    expect(await report()).toMatch(/^done: .*needs --credentials/);
    const routes = routesOf(sim);
    routes.advertised.set(sim.node("pve2"), ["192.168.1.50/32", "192.168.2.50/32"]);
    expect(await report()).toMatch(/^done: enabled for \d LANs?$/);
    routes.isApproved = () => false;
    expect(await report()).toMatch(/^missing: .*192.168.1.0/);
  }));
