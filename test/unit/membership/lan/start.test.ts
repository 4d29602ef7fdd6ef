import { afterEach, beforeEach, describe, expect, mock, spyOn, test } from "bun:test";
import { noJournal } from "../../../../src/host/log.ts";
import * as program from "../../../../src/host/program.ts";
import { PROGRAM } from "../../../../src/host/programs.ts";
import { moveOntoTailnet } from "../../../../src/membership/lan/onto-tailnet.ts";
import { up } from "../../../../src/membership/up/up.ts";
import { CLUSTER_FIREWALL, hostFirewallPath } from "../../../../src/pve/firewall.ts";
import { readLanState } from "../../../../src/state/records/lan-move.ts";
import { VERSION } from "../../../../src/version.ts";
import { MASTER_CONF } from "../../../sim/database.ts";
import { passesFirewall } from "../../../sim/firewall.ts";
import { simulateLinks } from "../../../sim/programs/links.ts";
import { logOutAll } from "../../../sim/programs/tailscale-login.ts";
import { killAtEachChange, type Simulator, simulate, type Work } from "../../../sim/simulator.ts";
import { addVisibleRouter, confirmsAfter, expectInOrder, expectRefusal, when } from "../simulated.ts";
import { OPTIONS, silentProgress } from "../up/options.ts";

// A move of a cluster whose nodes are not in the tailnet yet. move.test.ts covers the edits of corosync.conf.

const ON_LAN = { onLan: true, isProtected: false };
const DEFAULTS = { ...OPTIONS, version: VERSION, dryRun: false, authKey: undefined, loginTimeoutMs: 60_000 };
const PREPARES_OR_EDITS = /write (\/etc\/pve|\/etc\/hosts|\/etc\/systemd)/;

const move =
  (options: Partial<Parameters<typeof moveOntoTailnet>[1]> = {}): Work<{ isDone: boolean }> =>
  ({ here }, ui) =>
    moveOntoTailnet(here, { ...DEFAULTS, flags: [], ...options }, ui);

// The tests do not run from an executable that could be copied.
beforeEach(() => {
  spyOn(program, "programFor").mockResolvedValue({ path: "tailmox", sha256: String(Bun.hash("executable")) });
  spyOn(program, "copyProgram").mockImplementation((host) =>
    host.change({ what: "copy tailmox", undo: "" }, (writer) => writer.write(PROGRAM, "executable", 0o755)),
  );
});
afterEach(() => mock.restore());

function prepare(sim: Simulator) {
  const links = simulateLinks(sim);
  const tailnet = logOutAll(sim, (host, args) => {
    // Without this flag, the other node would begin a move of its own.
    expect(args).toContain("--staging");
    const ui = { progress: silentProgress, journal: noJournal, ask: undefined };
    return up(host, { ...DEFAULTS, staging: true }, ui);
  });
  return { ...tailnet, links };
}

const on = (body: (sim: Simulator, tailnet: ReturnType<typeof prepare>) => Promise<void>) => () =>
  simulate(ON_LAN, (sim) => body(sim, prepare(sim)));

function expectMoved(sim: Simulator): void {
  const links = sim
    .node("pve1")
    .read(MASTER_CONF)
    ?.match(/ring\d_addr: \S+/g);
  expect(links?.join()).toBe(sim.nodes.map(({ address }) => `ring0_addr: ${address}`).join());
}

test(
  "tailmox is copied and all nodes log in under the lock, before anything of the cluster changes",
  on(async (sim) => {
    expect((await sim.run("pve2", move())).isDone).toBe(true);
    for (const other of ["pve1", "pve3"]) {
      expectInOrder(sim.log, [
        /^pve1: systemd-run .*join-lock/,
        new RegExp(`^${other}: write ${PROGRAM}`),
        new RegExp(`^${other}: tailscale up`),
        PREPARES_OR_EDITS,
      ]);
    }
    expectInOrder(sim.log, [/^pve2: tailscale up/, /corosync\.service\.d/, /write .*tailmox-lan\.json/]);
    expectMoved(sim);
  }),
);

test(
  "a node keeps an identical or a newer tailmox",
  on(async (sim) => {
    sim.node("pve2").write(PROGRAM, "executable");
    sim.interceptors.push((line) =>
      line === "pve3: tailmox --version" ? { stdout: "tailmox 99.0.0\n" } : undefined,
    );
    await sim.run("pve1", move());
    expect(program.copyProgram).not.toHaveBeenCalled();
  }),
);

test(
  "a dry run changes nothing",
  on(async (sim) => {
    expect((await sim.run("pve1", move({ dryRun: true }))).isDone).toBe(false);
    expect(sim.logged(/./)).toEqual([]);
  }),
);

test.each(["pve1", "pve3"])(
  "a rejected login on %s leaves the cluster on its LAN until a second run",
  (name) =>
    on(async (sim, { rejected, loggedIn }) => {
      rejected.add(name);
      const message = await sim.run("pve1", move()).catch((error) => error.message);
      expect(message).toBe(`${name}: the login to Tailscale failed`);
      expect(loggedIn.size).toBe(2);
      expect(sim.logged(PREPARES_OR_EDITS)).toEqual([]);
      rejected.clear();
      await sim.run("pve2", move());
      expectMoved(sim);
    })(),
);

test(
  "a link that does not come up returns the cluster to its LAN, without a record of the move",
  on(async (sim, { links }) => {
    links.isBlocked = (address) => address === sim.node("pve3").address;
    expect(await sim.run("pve1", move()).catch((error) => error.likely)).toEndWith("running as before");
    expect(await sim.run("pve1", ({ here }) => readLanState(here, "pve1"))).toBe("on lan");
  }),
);

test(
  "no link is changed if a node fails while the others log in",
  on(async (sim) => {
    when(sim, /^pve1: try-ports/, () => sim.node("pve3").crash());
    expect(await sim.run("pve1", move()).catch((error) => error)).toBeInstanceOf(Error);
    expect(sim.logged(PREPARES_OR_EDITS)).toEqual([]);
  }),
);

test("a run that is killed after any change is finished by a second one on another node", async () => {
  const kills = await killAtEachChange({ ...ON_LAN, nodes: 2 }, async (sim, interrupted) => {
    prepare(sim);
    await interrupted("pve2", move());
    expect(sim.nodes.map(({ canWrite }) => canWrite)).toEqual([true, true]);
    if (await sim.run("pve1", ({ here }) => readLanState(here, "pve1"))) await sim.run("pve1", move());
    expectMoved(sim);
  });
  expect(kills).toBeGreaterThan(30);
});

test(
  "an sshd that admits root only from the LAN stops the move before the cluster changes",
  on(async (sim) => {
    sim.node("pve3").write("/etc/ssh/sshd_config.d/lan.conf", "AllowUsers root@192.168.*\n");
    expect(await sim.run("pve1", move()).catch(String)).toMatch(/sshd on pve3 is set to refuse/);
    expect(sim.logged(PREPARES_OR_EDITS)).toEqual([]);
  }),
);

describe("a move is refused before any login", () => {
  const refused = async (sim: Simulator, message: RegExp, work = move(), options = {}) => {
    await expectRefusal(sim, () => sim.run("pve1", work, options), message);
    expect(sim.logged(/tailscale up|tailmox up/)).toEqual([]);
  };
  const append = (sim: Simulator, name: string, path: string, text: string) =>
    sim.node(name).write(path, (sim.node(name).read(path) ?? "") + text);

  test(
    "without consent",
    on((sim) => refused(sim, /needs confirmation/, move({ yes: false }))),
  );

  test(
    "if a node does not accept root's key",
    on((sim) => {
      append(sim, "pve1", "/root/.ssh/id_rsa.pub", "ssh-rsa KEY1 root@pve1\n");
      append(sim, "pve1", "/etc/pve/priv/authorized_keys", "ssh-rsa KEY2 root@pve2\n");
      return refused(sim, /cannot log in to pve2/);
    }),
  );

  test(
    "if a storage is reached by a node's name, unless that risk is accepted",
    on(async (sim) => {
      append(sim, "pve1", "/etc/pve/storage.cfg", "\nnfs: nas\n\tserver pve2\n\texport /a\n");
      await refused(sim, /would be reached through the tailnet/);
      await sim.run("pve1", move({ acceptRisks: ["storage-name"] }));
      expectMoved(sim);
    }),
  );

  test(
    "if cloud-init would restore another node's /etc/hosts",
    on((sim) => {
      append(sim, "pve3", "/etc/cloud/cloud.cfg", "manage_etc_hosts: localhost\n");
      return refused(sim, /cloud-init writes/);
    }),
  );

  test(
    "if another node's firewall would lock out its LAN",
    on((sim) => {
      append(
        sim,
        "pve1",
        "/etc/pve/firewall/cluster.fw",
        "[OPTIONS]\nenable: 1\n[RULES]\nIN DROP -i vmbr1\n",
      );
      for (const name of ["pve1", "pve2"])
        append(sim, name, `/etc/pve/nodes/${name}/host.fw`, "[OPTIONS]\nenable: 0\n");
      return refused(sim, /firewall/);
    }),
  );

  test(
    "if a node has failed while the plan waited for consent",
    on((sim) => {
      const ask = confirmsAfter(() => sim.crash("pve3"));
      return refused(sim, /pve3 is offline/, move({ yes: false }), { ask });
    }),
  );
});

test(
  "a node with the nftables firewall is opened to the tailnet before the paths are tested",
  on(async (sim) => {
    const [pve1, pve2] = [sim.node("pve1"), sim.node("pve2")];
    pve1.write(CLUSTER_FIREWALL, "[OPTIONS]\nenable: 1\n");
    pve1.write(hostFirewallPath("pve1"), "[OPTIONS]\nnftables: 1\n");
    await sim.run("pve1", move());
    expectMoved(sim);
    expect(passesFirewall(pve2, pve1, "ping")).toBe(true);
  }),
);

test(
  "the firewall is checked for a lockout again after the logins, before the cluster changes",
  on(async (sim) => {
    when(sim, /try-ports/, () =>
      sim.node("pve1").write(CLUSTER_FIREWALL, "[OPTIONS]\nenable: 1\n[RULES]\nIN DROP -i vmbr1\n"),
    );
    expect(await sim.run("pve1", move()).then(() => "moved", String)).toContain("lock out");
    expect(sim.logged(/write \/etc\/(?:pve\/corosync.conf|hosts)/)).toEqual([]);
  }),
);

test(
  "a router guest needs start-without-quorum, which is in place before the first link moves",
  on(async (sim) => {
    await addVisibleRouter(sim, "300", "pve3");
    await expectRefusal(sim, () => sim.run("pve1", move()), /^pve3: the gateway .* is guest 300/);
    await sim.run("pve1", move({ startWithoutQuorum: "all" }));
    expectInOrder(sim.log, [
      /tailmox-settings/,
      /^pve3: .*enable.*start-guests/,
      /write \/etc\/pve\/corosync\.conf$/,
    ]);
    expectMoved(sim);
  }),
);
