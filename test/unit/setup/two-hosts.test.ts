/** The whole command on two default installations, with the screen that the owner sees. */

import { expect, spyOn, test } from "bun:test";
import { leaveCluster } from "../../../src/membership/leave/leave.ts";
import { undo } from "../../../src/membership/up/undo.ts";
import * as notify from "../../../src/monitor/notify.ts";
import { readStatus } from "../../../src/status/overview.ts";
import { commandsUnder } from "../../manual/blocks.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { acceptWebhooks, giveName, newOwner, prepareSetup, typeSetup, WEBHOOK } from "./typed.ts";

async function dissolveAsTheManualSays(sim: Simulator): Promise<void> {
  const options = { yes: true, dryRun: false, tailscale: false, acceptRisks: [] };
  for (const line of await commandsUnder("guide/uninstall", "2. Dissolve the cluster")) {
    const [, command, name = ""] = /^tailmox (leave|undo) +# on (\w+)$/.exec(line) ?? [];
    // The guide's first host has kept the installer's name.
    const node = name === "pve" ? "pve1" : name;
    if (command === "leave") await sim.run(node, (cluster, ui) => leaveCluster(cluster, options, ui));
    else await sim.run(node, (_, ui) => undo(ui.host, options, ui));
  }
}

const LAYOUT = { nodes: 0, standalone: 2, storage: "thin", sites: [["pve1"], ["pve2"]] } as const;

test("two hosts with one name, one VMID and a user's login need at most a dozen prompts, and can part again", () =>
  simulate(LAYOUT, async (sim) => {
    using _mail = spyOn(notify, "mailToRoot").mockReturnValue({
      name: "mail",
      send: async () => undefined,
    });
    const [one, other] = [sim.node("pve1"), sim.node("pve2")];
    prepareSetup(sim);
    await sim.addGuest("100", { kind: "ct", address: "192.168.1.50" });
    await sim.addGuest("100", { on: "pve2", config: "net0: virtio=BC:24:11:00:02:00,bridge=vmbr0\n" });
    using _webhooks = acceptWebhooks();
    const { asked, guide } = newOwner(sim, WEBHOOK);

    const first = await typeSetup(sim, one, guide, {});
    giveName(other, "pve1");
    const second = await typeSetup(sim, other, guide, { join: "pve1" });

    expect([first.outcome, second.outcome]).toEqual(["needs another node", "incomplete"]);
    expect(asked.length).toBeLessThanOrEqual(12);
    expect([sim.runningOn("100"), sim.runningOn("101")]).toEqual([["pve1"], ["pve2"]]);
    expect(second.screen).toMatch(/Can be protected by a replica.*Verify +ok/s);
    expect(second.screen).toMatch(/primary-site +done +site1 .*test-failover +waiting +follows/s);
    expect(second.screen).toContain("make the site of pve1 the primary site");
    expect(second.screen).toMatch(/If pve1 fails:\n +ssh root@100.64.0.2 /);
    expect(second.screen).not.toMatch(/help zfs|On ZFS/);
    for (const warning of [
      "A full thin pool stops",
      "it runs at both sites",
      "HA cannot take over",
      "not a backup",
    ])
      expect(second.screen.replace(/\s+/g, " ").split(warning)).toHaveLength(2);
    expect(second.screen.replace(/\s+/g, " ")).not.toContain("until it is replicated");
    for (const { screen, log } of [first, second]) {
      expect(screen).not.toMatch(/\.(?:service|timer)\b|\/etc\/(?:hosts|systemd)|\/usr\//);
      expect(log).toContain("install tailmox-protect.service");
    }

    for (let round = 0; round < 4; round++) await sim.wait(300_000).then(() => sim.applySettings());
    const status = await sim.run("pve1", (cluster) => readStatus(cluster, 0));
    expect(JSON.stringify(status)).not.toContain("gets no restore points");
    expect(JSON.stringify(status.cluster).match(/"outcome":"passed"/g)).toHaveLength(2);

    await dissolveAsTheManualSays(sim);
    for (const host of [one, other]) expect(host.read("/etc/pve/corosync.conf")).toBeUndefined();
    expect([sim.runningOn("100"), sim.runningOn("101")]).toEqual([["pve1"], ["pve2"]]);
  }));
