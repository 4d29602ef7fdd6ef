import { expect } from "bun:test";
import { problemsOf, UserError } from "../../../../src/errors.ts";
import type { Ask } from "../../../../src/host/ui.ts";
import { renameHost } from "../../../../src/membership/rename/rename.ts";
import { finishInterruptedRun } from "../../../../src/membership/up/resume.ts";
import type { UpOptions, UpUi } from "../../../../src/membership/up/types.ts";
import { protectionAfterJoin } from "../../../../src/setup/before-join.ts";
import type { Simulator, Work } from "../../../sim/simulator.ts";
import type { SimNode } from "../../../sim/world.ts";
import { prepareHosts, skipForecast, upWork } from "../up/simulated.ts";

/* A node and a standalone host are both named pve1, and both run a guest 100 on LVM-thin. */

export const LAYOUT = { nodes: 1, standalone: 1, storage: "thin", isProtected: false } as const;
export const filesOf = (name: string) => ({
  "/etc/hostname": `${name}\n`,
  "/etc/hosts": `127.0.0.1 localhost\n192.168.1.12\t${name}.home.arpa ${name} # ours\n`,
  "/etc/postfix/main.cf": `myhostname=${name}.home.arpa\n`,
  "/root/.ssh/id_rsa.pub": `ssh-rsa AAAApve2 root@${name}\n`,
  "/etc/pve/jobs.cfg": `vzdump: nightly\n\tschedule 21:00\n\tall 1\n\tnode ${name}\n`,
  [`/etc/pve/nodes/${name}/config`]: "wakeonlan: 02:00:00:00:00:12\n",
  [`/etc/pve/nodes/${name}/host.fw`]: "[RULES]\nIN ACCEPT -p tcp -dport 2222\n",
  [`/etc/pve/nodes/${name}/pveproxy-ssl.pem`]: "certificate",
  [`/etc/pve/nodes/${name}/pveproxy-ssl.key`]: "key",
  [`/var/lib/rrdcached/db/pve-node-9.0/${name}`]: "graphs",
});

export async function namesakes(sim: Simulator, kind: "vm" | "ct" = "vm") {
  const [first, host] = [sim.node("pve1"), sim.node("pve2")];
  await sim.addGuest("100", { on: "pve1" });
  await sim.addGuest("100", { on: "pve2", kind, config: "onboot: 1\n" });
  await sim.addGuest("200", { on: "pve2", kind: "ct", config: "onboot: 1\n" });
  skipForecast(sim);
  const joins = prepareHosts(sim);
  for (const path of host.find("/etc/pve/nodes/pve2")) {
    host.write(path.replace("pve2", "pve1"), host.read(path));
    host.write(path, undefined);
  }
  for (const [path, text] of Object.entries(filesOf("pve1"))) host.write(path, text);
  host.name = "pve1";
  host.sync();
  // As in pmxcfs, a guest cannot be moved into a directory that nobody has created.
  sim.interceptors.push((line) => {
    const folder = / mv .* (\/etc\/pve\/nodes\/\S+)\/\d+\.conf$/.exec(line)?.[1];
    if (folder === undefined || host.has(folder)) return undefined;
    const isMissing = !sim.logged(/: mkdir -p /).some((one) => one.split(" ").includes(folder));
    return isMissing && host.isStandalone ? { exitCode: 1, stderr: "No such file or directory" } : undefined;
  });
  // Commands run on the host, whatever its name is at the moment.
  const byName = sim.node.bind(sim);
  sim.node = (name) => (name === "host" ? host : byName(name));
  return { first, host, joins };
}

const hooks: Pick<UpUi, "beforeJoin"> = {
  beforeJoin: (joining) => protectionAfterJoin(joining.host, joining),
};

export function join(sim: Simulator, more: Partial<UpOptions> = {}, ask?: Ask) {
  const work = upWork(sim, { yes: !ask, join: "pve1", startWithoutQuorum: "off", ...more });
  return sim.run(
    "host",
    (cluster, ui) => work({ ...cluster, here: { ...cluster.here, name: "host" } }, { ...ui, ...hooks }),
    ask && { ask },
  );
}

export function answering(answer: boolean, meanwhile?: () => unknown) {
  const questions: string[] = [];
  const reply = async (question: string) => {
    if (questions.push(question) === 1) await meanwhile?.();
    return answer;
  };
  const none = async () => undefined;
  return { questions, goOn: reply, typedYes: reply, choose: none, password: none };
}

export const FLAGS = { rename: "pve2", renumber: true, restartGuests: true };
export const rename: Work<unknown> = ({ here }) =>
  renameHost({ from: "pve1", to: "pve2" }).do(here, () => {});
export const resume = (sim: Simulator, name?: string) =>
  sim.run("host", ({ here }, ui) =>
    finishInterruptedRun(here, { yes: true, dryRun: false, rename: name }, ui),
  );
export const running = (host: SimNode) => [...host.running.keys()].sort();
export const adviceOf = (run: Promise<unknown>) =>
  run.then(
    () => "",
    (error) =>
      error instanceof UserError
        ? problemsOf(error)
            .map((one) => `${one.message}: ${one.fix}`)
            .join("\n")
        : `${error}`,
  );

export function expectNamed(host: SimNode, name: string, except = /^$/): void {
  expect([host.name, host.formerName, host.list("/etc/pve/nodes")]).toEqual([name, undefined, [name]]);
  for (const [path, text] of Object.entries(filesOf(name)))
    if (!except.test(path)) expect([path, host.read(path)]).toEqual([path, text]);
  expect(host.db.guests.size).toBe(2);
  expect([...host.files.keys()].filter((path) => /rename\.(?:json|service)/.test(path))).toEqual([]);
}

export async function reboot(sim: Simulator, host: SimNode): Promise<void> {
  host.crash();
  host.boot();
  await sim.clock.sleep(60_000);
}
