import { describe, expect, test } from "bun:test";
import { renumberWithRestart } from "../../../../src/membership/import/restart.ts";
import { undo } from "../../../../src/membership/up/undo.ts";
import { deviceNames } from "../../../sim/programs/linux.ts";
import { logOutAll } from "../../../sim/programs/tailscale-login.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import type { SimNode } from "../../../sim/world.ts";
import { codeOf, expectCluster, expectRefusal, fail } from "../up/simulated.ts";

import {
  adviceOf,
  answering,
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

describe("a join with the same name and the same VMID", () => {
  test.each(["vm", "ct"] as const)("takes one question, and restarts only the %s with that VMID", (kind) =>
    simulate(LAYOUT, async (sim) => {
      const { first, host } = await namesakes(sim, kind);
      const ask = answering(true);
      expect(await join(sim, {}, ask)).toMatchObject({ node: "pve2", outcome: "joined" });
      expect(ask.questions).toEqual(["Continue?"]);
      expect(sim.output.join(" ")).toContain("guests 101, 200 of pve2");
      expectCluster(sim, "pve1", "pve2");
      expect([running(first), running(host)]).toEqual([["100"], ["101", "200"]]);
      expect(sim.logged(/ (?:qm|pct) (?:shutdown|stop)/)).toHaveLength(1);
      expect(host.volumes.has("pve/vm-101-disk-0")).toBe(true);
      expect(first.read("/etc/pve/nodes/pve2/pveproxy-ssl.key")).toBe("key");
      expect(first.read("/etc/pve/jobs.cfg")).toContain("node pve2");
    }),
  );

  test.each(["proxmox", "PVE1"])("finds the device proxmox as %s, and renames this host's device", (name) =>
    simulate(LAYOUT, async (sim) => {
      const { first, host } = await namesakes(sim);
      Object.assign(first.remember(deviceNames), { name: "proxmox", hostname: "pve1" });
      const device = Object.assign(host.remember(deviceNames), { name: "pve1-1", hostname: "pve1" });
      sim.interceptors.push((line) => {
        if (!line.endsWith("tailscale set --hostname=pve2")) return undefined;
        Object.assign(device, { name: "pve2", hostname: "pve2" });
        return { exitCode: 0 };
      });
      const ask = answering(true);
      expect(await join(sim, { join: name }, ask)).toMatchObject({
        tailnet: { dnsName: "pve2.example.ts.net" },
      });
      expect(ask.questions).toEqual(["Continue?"]);
      expectCluster(sim, "pve1", "pve2");
    }),
  );

  test("shows the name that the certificate will publish", () =>
    simulate(LAYOUT, async (sim) => {
      const { first, host } = await namesakes(sim);
      Object.assign(first.remember(deviceNames), { name: "pve1-1", hostname: "pve1" });
      const device = Object.assign(host.remember(deviceNames), { name: "pve1", hostname: "pve1" });
      const tailnet = logOutAll(sim, async () => ({}));
      tailnet.hasCertificates = true;
      tailnet.loggedIn.add(first).add(host);
      sim.interceptors.unshift((line) => {
        if (line.endsWith("--hostname=pve2")) Object.assign(device, { name: "pve2", hostname: "pve2" });
        if (line.includes("tailscale serve status")) return { stdout: "{}" };
        return line.includes("tailscale cert") ? { exitCode: 1 } : undefined;
      });
      const ask = answering(true, () =>
        expect(sim.output.join(" ")).toContain("a certificate for pve2.example.ts.net"),
      );
      await join(sim, { join: "pve1-1" }, ask);
      expect(ask.questions).toEqual(["Continue?"]);
    }));

  test("asks again if the plan has another consequence after the rename", () =>
    simulate(LAYOUT, async (sim) => {
      await namesakes(sim);
      const ask = answering(true, () => sim.addGuest("200", { on: "pve1", running: false }));
      await join(sim, {}, ask);
      expect(ask.questions).toHaveLength(2);
    }));

  test("changes nothing if it is declined or has only --yes, and works with the flags that it advises", () =>
    simulate(LAYOUT, async (sim) => {
      const { host } = await namesakes(sim);
      await expectRefusal(sim, "E_NOT_AGREED", () => join(sim, {}, answering(false)));
      await expectRefusal(sim, "E_NAME_TAKEN", () => join(sim));
      await expectRefusal(sim, "E_GUESTS", () => join(sim, { ...FLAGS, restartGuests: false }));
      await expectRefusal(sim, "E_NAME_TAKEN", () => join(sim, { ...FLAGS, rename: "pve1" }));
      expect(await adviceOf(join(sim))).toMatch(/--rename pve2 .*--renumber .*--restart-guests /s);
      await join(sim, { ...FLAGS, dryRun: true });
      expectNamed(host, "pve1");
      await join(sim, FLAGS);
      expectCluster(sim, "pve1", "pve2");
    }));

  test.each([
    ["/etc/hosts", "192.168.1.50 pve2\n", "gives that name to"],
    ["/etc/pve/ha/resources.cfg", "ct: 200\n\tstate ignored\n", "HA"],
    ["/etc/pve/ceph.conf", "[global]\n", "Ceph"],
    ["/etc/cloud/cloud.cfg", "manage_etc_hosts: true\n", "cloud-init manages its name"],
    ["/etc/pve/sdn/fabrics.cfg", "ospf_node: core_pve1\n\tip 10.0.0.1\n", "fabric"],
    [
      "/etc/pve/storage.cfg",
      "\nnfs: own\n\tserver pve1.home.arpa\n\texport /a\n",
      "replace it with 192.168.1.12",
    ],
  ])("is refused before the rename because of %s", (path, text, advice) =>
    simulate(LAYOUT, async (sim) => {
      const { host } = await namesakes(sim);
      host.write(path, (host.read(path) ?? "") + text);
      expect(await adviceOf(join(sim, FLAGS))).toContain(advice);
      expectNamed(host, "pve1", /hosts/);
    }),
  );

  test("takes a name that no node and no line of /etc/hosts has", () =>
    simulate({ ...LAYOUT, standalone: 2 }, async (sim) => {
      const { host } = await namesakes(sim);
      sim.node("pve3").crash();
      Object.assign(host.remember(deviceNames), { name: "pve1-1", hostname: "pve1" });
      host.write("/etc/hosts", `${host.read("/etc/hosts")}192.168.1.50 pve2\n`);
      expect(await adviceOf(join(sim))).toContain("--rename pve4 ");
    }));

  test("leaves the guests running if it fails, and undo gives the name back", () =>
    simulate(LAYOUT, async (sim) => {
      const { host, joins } = await namesakes(sim);
      joins.isCorosyncBlocked = true;
      expect(await codeOf(join(sim, FLAGS))).toMatch(/^E_JOIN/);
      expect(running(host)).toEqual(["101", "200"]);
      sim.interceptors.push((line) => (line.includes("serve status") ? { stdout: "{}" } : undefined));
      const options = { yes: true, dryRun: false, tailscale: false, acceptRisks: [], rename: "pve1" };
      await sim.run("host", (_, ui) => undo(ui.host, options, ui));
      expectNamed(host, "pve1", /host\.fw/);
      expect(running(host)).toEqual(["101", "200"]);
    }));

  test.each([/qm shutdown/, /move-disks/])("leaves the guest running under its VMID if %p fails", (command) =>
    simulate(LAYOUT, async (sim) => {
      const { host } = await namesakes(sim);
      fail(sim, command);
      expect(await codeOf(join(sim, FLAGS))).toBe("E_RENUMBER");
      expect(running(host)).toEqual(["100", "200"]);
      await resume(sim);
      expect([running(host), await resume(sim)]).toEqual([["100", "200"], false]);
    }),
  );

  test("starts a guest that went off only after the wait for its shutdown", () =>
    simulate(LAYOUT, async (sim) => {
      const { host } = await namesakes(sim);
      fail(sim, /qm shutdown/);
      expect(await codeOf(join(sim, FLAGS))).toBe("E_RENUMBER");
      await sim.run("host", ({ here, guests }) => guests.stop(here, { tool: "qm", id: "100" }));
      await join(sim, FLAGS);
      expect(running(host)).toEqual(["101", "200"]);
    }));
});

describe.each(["a kill", "a power failure", "a flush and a power failure"])(
  "after %s at any change",
  (event) => {
    test("of a rename, the guests run without the owner, and the next run finishes it", async () => {
      const kills = await killAtEachChange(LAYOUT, async (sim, interrupted) => {
        const { host } = await namesakes(sim);
        await interrupted("host", rename);
        if (event.includes("flush")) host.sync();
        if (event !== "a kill") await reboot(sim, host);
        expect([host.isMounted, running(host)]).toEqual([true, ["100", "200"]]);
        expect(host.read(`/etc/pve/nodes/${host.name}/host.fw`)).toContain("2222");
        if (!(await resume(sim)) && host.name === "pve1") await sim.run("host", rename);
        expectNamed(host, "pve2");
      });
      expect(kills).toBeGreaterThan(10);
    });

    test("of a renumbering, the next run starts the guest", async () => {
      const step = renumberWithRestart(
        "pve2",
        [{ tool: "qm", from: 100, to: 101 }],
        [{ id: "100", tool: "qm", to: 101 }],
      );
      const kills = await killAtEachChange(LAYOUT, async (sim, interrupted) => {
        const { host } = await namesakes(sim);
        await sim.run("host", rename);
        await interrupted("host", ({ here }) => step.do(here, () => {}));
        if (event.includes("flush")) host.sync();
        if (event !== "a kill") await reboot(sim, host);
        await resume(sim);
        expect(running(host)).toEqual([...host.db.guests.keys()].sort());
        expect([running(host).length, await resume(sim)]).toEqual([2, false]);
      });
      expect(kills).toBeGreaterThan(5);
    });
  },
);

describe("a rename that the owner has begun", () => {
  const edit = (host: SimNode) => {
    for (const path of ["/etc/hostname", "/etc/hosts"]) host.write(path, filesOf("pve2")[path]);
  };

  test.each<[string, (host: SimNode, sim: Simulator) => unknown]>([
    ["in two files", edit],
    ["with the command hostname", (host) => Object.assign(host, { name: "pve2", formerName: "pve1" })],
    ["with a reboot", (host, sim) => Promise.resolve(edit(host)).then(() => reboot(sim, host))],
  ])("%s is finished as advised, and not by --yes alone", (_, begin) =>
    simulate(LAYOUT, async (sim) => {
      const { host } = await namesakes(sim);
      await begin(host, sim);
      await expectRefusal(sim, "E_ONCE_CLUSTERED", () => join(sim));
      expect(await adviceOf(join(sim))).toMatch(/guests 100, 200 under the name pve1: .*--rename pve2/);
      expect((await join(sim, { dryRun: true })).outcome).toBe("dry run");
      await resume(sim, "pve2");
      expectNamed(host, "pve2", /rrdcached/);
    }),
  );

  test("is not confused with the directory of another host, whose guests must not be deleted", () =>
    simulate(LAYOUT, async (sim) => {
      const { host } = await namesakes(sim);
      await sim.run("host", rename);
      host.write("/etc/ssh/ssh_host_rsa_key.pub", "ssh-rsa OURS root@pve1\n");
      host.write("/etc/pve/nodes/gone/ssh_known_hosts", "gone ssh-rsa THEIRS");
      host.write("/etc/pve/nodes/gone/qemu-server/300.conf", "memory: 512\n");
      const advice = await adviceOf(join(sim, FLAGS));
      expect(advice).toContain("keep these directories, which have the configuration of guest 300");
      expect(advice).not.toContain("delete");
    }));
});
