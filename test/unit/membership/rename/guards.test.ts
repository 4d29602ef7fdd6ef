/* What a rename refuses, keeps and does in order, so that no guest is lost and the owner is not locked out. */

import { describe, expect, test } from "bun:test";
import { BACKUPS } from "../../../../src/host/host.ts";
import { renameObstacles } from "../../../../src/membership/rename/obstacles.ts";
import { moveGuestsAtBoot } from "../../../../src/membership/rename/rename.ts";
import { planHalfRename, planInterruptedRename } from "../../../../src/membership/rename/unfinished.ts";
import { undo } from "../../../../src/membership/up/undo.ts";
import { writeState } from "../../../../src/state/records/access.ts";
import { RENAME_STATE } from "../../../../src/state/records/before-join.ts";
import type { Joins } from "../../../sim/programs/join.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import type { SimNode } from "../../../sim/world.ts";
import { failing } from "../../failover/on-simulator.ts";
import { expectInOrder, when } from "../simulated.ts";
import { codeOf, expectRefusal } from "../up/simulated.ts";
import {
  adviceOf,
  expectNamed,
  FLAGS,
  filesOf,
  join,
  LAYOUT,
  namesakes,
  reboot,
  rename,
  resume,
  running,
} from "./simulated.ts";

const NAMES = { from: "pve1", to: "pve2" };
const [OLD, NEW] = ["/etc/pve/nodes/pve1", "/etc/pve/nodes/pve2"];

function it(title: string, body: (sim: Simulator, host: SimNode, joins: Joins) => Promise<void>): void {
  test(title, () =>
    simulate(LAYOUT, async (sim) => {
      const { host, joins } = await namesakes(sim);
      await body(sim, host, joins);
    }),
  );
}

/** Leaves a rename that has failed at this command. */
async function failAt(sim: Simulator, command: RegExp): Promise<void> {
  const repair = failing(sim, command);
  expect(await codeOf(sim.run("host", rename))).toBeString();
  repair();
}

const [BEFORE_SWITCH, AFTER_SWITCH] = [/: mkdir .*nodes\/pve2/, /pvecm updatecerts/];

const undoing = (sim: Simulator, name?: string) => {
  sim.interceptors.push((line) => (line.includes("serve status") ? { stdout: "{}" } : undefined));
  const options = { yes: true, dryRun: false, tailscale: false, acceptRisks: [], rename: name };
  return sim.run("host", (_, ui) => undo(ui.host, options, ui));
};

describe("in a cluster, the old name may be another node's", () => {
  test.each(["as usual", "while pmxcfs knows no cluster yet", "without its own corosync files"])(
    "so nothing is renamed or moved %s",
    (state) =>
      simulate({ nodes: 2 }, async (sim) => {
        await sim.addGuest("100");
        const node = sim.node("pve2");
        await sim.run("pve2", ({ here }) =>
          here.change({ what: "record", undo: "nothing" }, (writer) =>
            writeState(writer, RENAME_STATE, NAMES),
          ),
        );
        if (state.includes("pmxcfs")) {
          await sim.partition("pve2");
          await sim.crash("pve2");
          await sim.boot("pve2");
        }
        if (state.includes("files")) for (const path of node.find("/etc/corosync")) node.files.delete(path);
        await sim.run("pve2", async ({ here }) => {
          await moveGuestsAtBoot(here);
          expect(await planInterruptedRename(here)).toBeUndefined();
          expect(await planHalfRename(here, { yes: false })).toBeUndefined();
          const [refusal] = await renameObstacles(here, { from: "pve2", to: "pve3" });
          expect(refusal?.message).toEndWith("it is in a cluster");
        });
        await expectRefusal(sim, "E_NAMES_FAILED", () => sim.run("pve2", rename));
        expect(node.has(`${OLD}/qemu-server/100.conf`)).toBe(true);
      }),
  );
});

describe("a rename", () => {
  it("waits for running tasks, but not for a storage on another server", async (sim, host, joins) => {
    const storages = host.read("/etc/pve/storage.cfg");
    host.write("/etc/pve/storage.cfg", `${storages}\nnfs: nas\n\tserver nas.example.com\n\texport /a\n`);
    joins.tasks = [{ upid: "UPID:pve1:1:1:1:vzdump:100:root@pam:", type: "vzdump", id: "100" }];
    const refusals = await sim.run("host", ({ here }) => renameObstacles(here, NAMES));
    expect(refusals.map(({ likely }) => likely)).toEqual(["a task is running: vzdump 100"]);
  });

  it("reloads the firewall once the guests have moved, and every daemon before the old files go", async (sim) => {
    sim.log.length = 0;
    await sim.run("host", rename);
    const reloads = (unit: string) => new RegExp(`systemctl try-reload-or-restart ${unit}$`);
    expectInOrder(sim.log, [
      /mv .*200\.conf/,
      reloads("pve-firewall"),
      /reset-failed pve-cluster/,
      /systemctl restart pve-cluster/,
      /pvecm updatecerts --force/,
      ...["pvedaemon", "pveproxy", "pvestatd", "pvescheduler"].map(reloads),
      /cp -rT \/etc\/pve\/nodes\/pve1/,
    ]);
    expect(sim.logged(/pve-guests/)).toEqual([]);
  });

  it("has a flushed copy of the old directory before it deletes that", async (sim, host) => {
    host.write(`${OLD}/notes`, "the owner's");
    await sim.run("host", rename);
    expect(host.find(BACKUPS).filter((path) => path.endsWith("/node/notes"))).toHaveLength(1);
    const copied = sim.log.findIndex((line) => line.includes("cp -rT"));
    expectInOrder(sim.log.slice(copied), [/: sync/, /: rm .*nodes\/pve1/]);
  });

  it("moves a guest that a daemon has created under the old name", async (sim, host) => {
    when(sim, /restart pvedaemon/, () => host.write(`${OLD}/lxc/300.conf`, "memory: 512\n"));
    await sim.run("host", rename);
    expect(host.read(`${NEW}/lxc/300.conf`)).toBe("memory: 512\n");
  });

  it("does not delete a guest that appears there at the last moment", async (sim, host) => {
    when(sim, /cp -rT/, () => host.write(`${OLD}/lxc/300.conf`, "memory: 512\n"));
    expect(await codeOf(sim.run("host", rename))).toBe("E_NAMES_FAILED");
    await resume(sim);
    expect(host.read(`${NEW}/lxc/300.conf`)).toBe("memory: 512\n");
  });

  it("keeps the old directory if pmxcfs keeps the old name", async (sim, host) => {
    failing(sim, /systemctl restart pve-cluster/, 0);
    expect([await codeOf(sim.run("host", rename)), host.has(`${OLD}/host.fw`)]).toEqual([
      "E_NAMES_FAILED",
      true,
    ]);
  });

  it("stops if Proxmox does not answer after the restart of pmxcfs", async (sim) => {
    failing(sim, /pvesh get \/version/);
    expect(await codeOf(sim.run("host", rename))).toBe("E_PVE_DOWN");
  });

  it("is not held up by a broken mail system", async (sim, host) => {
    failing(sim, /is-active.* postfix/, 0);
    failing(sim, /restart postfix/);
    await sim.run("host", rename);
    expect(sim.logged(/restart postfix/)).toHaveLength(1);
    expectNamed(host, "pve2");
  });

  it("does not begin unless the unit can get its executable", async (sim, host) => {
    failing(sim, /tailmox --version/, 127);
    expect(await codeOf(sim.run("host", rename))).toBeString();
    expectNamed(host, "pve1");
  });

  for (const [before, after] of [
    ["# Set by the installer.\npve1.home.arpa\n", "pve2.home.arpa\n"],
    ["debian\n", "pve2\n"],
  ])
    it(`turns the /etc/hostname ${JSON.stringify(before)} into one with the new name`, async (sim, host) => {
      host.write("/etc/hostname", before);
      await sim.run("host", rename);
      expect(host.read("/etc/hostname")).toBe(after);
    });

  it("gives the new name the address that DNS has for the old one", async (sim, host) => {
    host.write("/etc/hosts", "127.0.0.1 localhost\n");
    sim.interceptors.push((line) =>
      line.endsWith("getent ahosts pve1") ? { stdout: "127.0.1.1 STREAM\n192.168.1.12 STREAM\n" } : undefined,
    );
    await sim.run("host", rename);
    await reboot(sim, host);
    expect([host.read("/etc/hosts"), running(host)]).toEqual([
      "192.168.1.12 pve2\n127.0.0.1 localhost\n",
      ["100", "200"],
    ]);
  });

  it("keeps the old name if pmxcfs could not start under the new one", async (sim, host) => {
    failing(sim, /getent ahosts pve2/, 2);
    expect(await codeOf(sim.run("host", rename))).toBe("E_NAMES_FAILED");
    expectNamed(host, "pve1", /hosts/);
  });

  it("after a failed join is kept by undo, which refuses a name that is taken", async (sim, host, joins) => {
    joins.isCorosyncBlocked = true;
    await codeOf(join(sim, FLAGS));
    await codeOf(join(sim, { ...FLAGS, rename: "pve5" }));
    host.write("/etc/pve/ceph.conf", "[global]\n");
    await expectRefusal(sim, "E_NODE_NAME", () => undoing(sim, "pve1"));
    await undoing(sim);
    expect([host.name, host.read("/etc/hosts")]).toEqual(["pve5", filesOf("pve5")["/etc/hosts"]]);
  });
});

describe("an interrupted rename", () => {
  for (const [command, folder] of [
    [BEFORE_SWITCH, OLD],
    [AFTER_SWITCH, NEW],
  ] as const)
    it(`keeps the firewall rules that the owner has changed in ${folder} meanwhile`, async (sim, host) => {
      host.write(`${NEW}/host.fw`, host.read(`${OLD}/host.fw`));
      await failAt(sim, command);
      host.write(`${folder}/host.fw`, "changed");
      await resume(sim);
      expect(host.read(`${NEW}/host.fw`)).toBe("changed");
    });

  it("respects a new obstacle only as long as the host has its old name", async (sim, host) => {
    await failAt(sim, BEFORE_SWITCH);
    host.write("/etc/pve/ceph.conf", "[global]\n");
    await expectRefusal(sim, "E_NODE_NAME", () => resume(sim));
    await failAt(sim, AFTER_SWITCH);
    await resume(sim);
    expectNamed(host, "pve2");
  });

  it("starts pmxcfs if that is down", async (sim, host) => {
    await failAt(sim, AFTER_SWITCH);
    host.stopService("pve-cluster");
    await resume(sim);
    expectNamed(host, "pve2");
  });

  it("is finished by undo too", async (sim, host) => {
    await failAt(sim, AFTER_SWITCH);
    await undoing(sim);
    expectNamed(host, "pve2");
  });

  it("has a unit that runs between pmxcfs and the guests, and makes the directories itself", async (sim, host) => {
    await failAt(sim, BEFORE_SWITCH);
    const lines = host.read("/etc/systemd/system/tailmox-rename.service")?.split("\n");
    expect(lines).toEqual(expect.arrayContaining(["After=pve-cluster.service", "Before=pve-guests.service"]));
    host.write("/etc/hostname", "pve2\n");
    sim.log.length = 0;
    await reboot(sim, host);
    expect([host.name, running(host)]).toEqual(["pve2", ["100", "200"]]);
  });
});

describe("a rename that tailmox has not begun", () => {
  const plan = (sim: Simulator, name?: string) =>
    sim.run("host", ({ here }) => planHalfRename(here, { yes: false, rename: name }));
  const renames = async (sim: Simulator, name?: string) =>
    (await plan(sim, name))?.steps.flatMap(({ title }) => /from \w+ to \w+/.exec(title) ?? []) ?? [];

  for (const name of ["localhost", "my host"])
    it(`is not concluded from the /etc/hostname "${name}"`, async (sim, host) => {
      host.write("/etc/hostname", `${name}\n`);
      host.write("/etc/pve/nodes/older/lxc/300.conf", "memory: 512\n");
      expect(await renames(sim)).toEqual(["from older to pve1"]);
    });

  it("is refused for the same obstacles", async (sim, host) => {
    host.write("/etc/hostname", "pve2\n");
    host.write("/etc/pve/ceph.conf", "[global]\n");
    expect(await adviceOf(plan(sim))).toContain("it uses Ceph");
  });

  it("takes the files of the name in use first, and goes the other way if the owner asks", async (sim, host) => {
    host.write("/etc/hostname", "pve2\n");
    host.write("/root/.ssh/id_rsa.pub", "ssh-rsa AAAA root@older\n");
    host.write("/etc/pve/nodes/older/host.fw", "outdated");
    expect(await renames(sim)).toEqual(["from pve1 to pve2", "from older to pve2"]);
    host.write("/etc/hostname", "older\n");
    expect(await renames(sim, "pve1")).toEqual(["from older to pve1"]);
  });

  it("takes one directory of unknown origin only with --rename, and none of several", async (sim, host) => {
    host.write("/etc/pve/nodes/older/lxc/300.conf", "memory: 512\n");
    expect((await plan(sim))?.risks).toMatchObject([{ code: "E_ONCE_CLUSTERED" }]);
    expect((await plan(sim, "pve1"))?.risks).toEqual([]);
    host.write("/etc/pve/nodes/other/lxc/301.conf", "memory: 512\n");
    expect(await plan(sim, "pve1")).toBeUndefined();
  });
});

it("a request that fails before the rename is reported under the name that the host still has", async (sim) => {
  sim.interceptors.push((line) =>
    line.includes("pvesh get /nodes/pve1/tasks")
      ? { exitCode: 1, stderr: "ipcc_send_rec failed" }
      : undefined,
  );
  expect(await join(sim, FLAGS).catch((error: unknown) => error)).toMatchObject({
    message: "pvesh get /nodes/pve1/tasks failed",
    fix: expect.stringContaining("run on this host: pvesh get /nodes/pve1/tasks"),
  });
});
