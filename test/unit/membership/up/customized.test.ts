import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { HOSTS_TEMPLATE } from "../../../../src/host/cloud-init.ts";
import { linesBelow } from "../../../../src/host/plan.ts";
import type { Joins } from "../../../sim/programs/join.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import {
  codeOf,
  expectCluster,
  expectRefusal,
  prepareHosts,
  runUp,
  skipForecast,
  upWork,
} from "./simulated.ts";

const JOIN = { join: "pve1" };
const TFA = "/etc/pve/priv/tfa.cfg";
const PHONE = '{"users":{"root@pam":{"totp":[{"id":"a"}]}}}';
const DROP_IN = "/etc/ssh/sshd_config.d/10-strict.conf";

const withHosts = (body: (sim: Simulator, joins: Joins) => Promise<void>) =>
  simulate({ nodes: 1, standalone: 1 }, async (sim) => {
    skipForecast(sim);
    await body(sim, prepareHosts(sim));
  });

async function finding(sim: Simulator, id: string) {
  const { findings } = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.find((one) => one.id === id);
}

test("a join keeps root's second factor, and its plan names the files that it drops", () =>
  withHosts(async (sim) => {
    sim.node("pve2").write(TFA, PHONE);
    sim.node("pve2").write("/etc/pve/notification-templates/default/a.hbs", "text");
    const losses: string[] = [];
    await sim.run("pve2", (cluster, ui) =>
      upWork(sim, { ...JOIN, yes: true })(cluster, {
        ...ui,
        progress: { ...ui.progress, plan: (plan) => void losses.push(...linesBelow(plan)) },
      }),
    );
    expectCluster(sim, "pve1", "pve2");
    expect(sim.node("pve2").read(TFA)).toBe(PHONE);
    expect(losses.join()).toMatch(
      /\): \/etc\/pve\/notification-templates\..*root@pam keeps this host's second factor/,
    );
  }));

test("a failed join takes the second factor out of the cluster again", () =>
  withHosts(async (sim, joins) => {
    sim.node("pve2").write(TFA, PHONE);
    joins.isCorosyncBlocked = true;
    expect(await codeOf(runUp(sim, "pve2", JOIN))).toStartWith("E_JOIN");
    expect(sim.nodes.map((node) => node.read(TFA))).toEqual([undefined, PHONE]);
  }));

test("a join that would enable root needs --accept-risk", () =>
  withHosts(async (sim) => {
    sim.node("pve2").write("/etc/pve/user.cfg", "user:root@pam:0:0::::::\n");
    await expectRefusal(sim, "E_RISK", () => runUp(sim, "pve2", JOIN));
    await runUp(sim, "pve2", { ...JOIN, acceptRisks: ["weaker-login"] });
    expectCluster(sim, "pve1", "pve2");
  }));

test.each(["pve1", "pve2"])("a drop-in on %s that refuses root stops the join", (name) =>
  withHosts(async (sim) => {
    sim.node(name).write(DROP_IN, "PermitRootLogin no\n");
    await expectRefusal(sim, "E_ROOT_LOGIN", () => runUp(sim, "pve2", JOIN));
  }),
);

test("doctor names what was changed after the join, and its advice on cloud-init works", () =>
  withHosts(async (sim) => {
    await runUp(sim, "pve2", JOIN);
    const node = sim.node("pve2");
    node.write("/etc/cloud/cloud.cfg", "manage_etc_hosts: true\ncloud_init_modules:\n - update_etc_hosts\n");
    node.write(HOSTS_TEMPLATE, "127.0.1.1 {{fqdn}} {{hostname}}\n");
    expect((await finding(sim, "cloud-init"))?.fix).toBe("on pve2, run tailmox up");
    await runUp(sim, "pve2", JOIN);
    expect(await finding(sim, "cloud-init")).toBeUndefined();
    node.write("/var/lib/cloud/instance/cloud-config.txt", "manage_etc_hosts: localhost\n");
    expect((await finding(sim, "cloud-init"))?.fix).toEndWith("update_etc_hosts from /etc/cloud/cloud.cfg:3");
    node.write("/etc/cloud/cloud.cfg", "manage_etc_hosts: true\ncloud_init_modules:\n");
    expect(await finding(sim, "cloud-init")).toBeUndefined();
    node.write(DROP_IN, "PermitRootLogin no\n");
    expect((await finding(sim, "sshd-config"))?.what).toEndWith(`"PermitRootLogin no" in ${DROP_IN}:1`);
  }));
