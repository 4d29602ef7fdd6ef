import { afterEach, expect, mock, spyOn } from "bun:test";
import { closing } from "../../../src/commands/upgrade.ts";
import * as program from "../../../src/host/program.ts";
import * as repacking from "../../../src/upgrade/repack.ts";
import { upgradeTailmox } from "../../../src/upgrade/tailmox-only.ts";
import { VERSION } from "../../../src/version.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { APT, OPTIONS, on, reboots, scenario, upgrade } from "./simulated.ts";

afterEach(() => mock.restore());

interface Has {
  version: string;
  packaged?: string | undefined;
  architecture?: string;
  selection?: string;
  build?: string;
  /** Further lines of list-own-versions.sh, whose own tests are in test/install/. */
  more?: string;
}

const OLD = { version: "0.0.1", packaged: "0.0.1" };
const CURRENT = { version: VERSION, packaged: VERSION };
const SENT = /systemd-run .* install .*tailmox_sent\.deb$/;

/** Gives the nodes these installations, which apt and a copied executable then change. */
function give(sim: Simulator, ...nodes: Has[]): Has[] {
  const states = nodes.map((has) => ({ ...has }));
  spyOn(repacking, "repack").mockResolvedValue(Buffer.from("a package"));
  spyOn(program, "programFor").mockResolvedValue({ path: "tailmox", sha256: "" });
  spyOn(program, "copyProgram").mockImplementation(async ({ name }, _, version) => {
    Object.assign(states[Number(name.slice(3)) - 1] ?? {}, { version });
  });
  for (const [index, has] of states.entries()) {
    const at = (command: string) => new RegExp(`^pve${index + 1}: .*${command}`);
    on(sim, at("tailmox --version"), () => ({ stdout: `tailmox ${has.version}\n` }));
    on(sim, at("sha256sum /usr/bin/tailmox"), () => ({ stdout: `${has.version}-${has.build}-end  file\n` }));
    on(sim, at("list-own-versions"), () => {
      const { architecture = "amd64", selection = "install", packaged, more = "" } = has;
      const line = packaged ? `Package ${selection} installed ${packaged.replace("-", "~")}\n` : "";
      return { stdout: `Architecture ${architecture}\n${line}${more}` };
    });
    sim.interceptors.unshift((line) => {
      if (!at("systemd-run .* install ").test(line)) return undefined;
      const version = /tailmox=(\S+)/.exec(line)?.[1]?.replace("~", "-") ?? states[0]?.packaged;
      Object.assign(has, { version, packaged: version, build: states[0]?.build });
      return undefined;
    });
  }
  return states;
}

function update(sim: Simulator, dryRun = false) {
  return sim.run("pve1", (cluster, ui) => upgradeTailmox(cluster, { ...OPTIONS, dryRun }, ui));
}

const nodesOf = (lines: readonly string[]) => lines.map((line) => line.split(":")[0]);

scenario("nodes without a repository get this node's package, and nothing else", async (sim) => {
  const states = give(sim, CURRENT, OLD, { version: VERSION });
  expect(await update(sim, true)).toMatchObject({ outcome: "dry run", hosts: [{}, {}] });
  expect(sim.logged(/./)).toEqual([]);

  const result = await update(sim);

  expect(result.hosts[0]?.packages).toEqual([
    { name: "tailmox", from: "0.0.1", to: VERSION.replace("-", "~") },
  ]);
  expect(closing(result, true)).toEqual(["All nodes have the same tailmox."]);
  expect(states).toMatchObject([CURRENT, CURRENT, CURRENT]);
  expect(nodesOf(sim.logged(SENT))).toEqual(["pve2", "pve3"]);
  expect(nodesOf(sim.logged(/: remove .*tailmox_sent/))).toEqual(["pve2", "pve3"]);
  expect([sim.logged(APT), sim.logged(/apt-get update/), reboots(sim)]).toEqual([[], [], []]);
  expect((await update(sim)).outcome).toBe("nothing to do");
});

scenario("a release in this node's repository goes to this node first, and then to all", async (sim) => {
  const more = "Offered 9.0.0\nOffered 10.0.0\n";
  const states = give(sim, { ...CURRENT, more }, OLD, { ...OLD, more });
  await update(sim);
  expect(states.map(({ packaged }) => packaged)).toEqual(["10.0.0", "10.0.0", "10.0.0"]);
  expect(nodesOf(sim.logged(/systemd-run .* install /))).toEqual(["pve1", "pve2", "pve3"]);
  expect(nodesOf(sim.logged(SENT))).toEqual(["pve2"]);
  expect(nodesOf(sim.logged(/apt-get update .*SourceList=\S+tailmox.sources/))).toEqual(["pve1", "pve3"]);
});

scenario("another build of the same version is replaced", async (sim) => {
  give(sim, { ...CURRENT, build: "new" }, CURRENT, { ...CURRENT, build: "new" });
  await update(sim);
  expect(nodesOf(sim.logged(SENT))).toEqual(["pve2"]);
});

for (const [what, has, reason] of [
  ["a hold", { ...OLD, selection: "hold" }, "apt-mark showhold"],
  ["a newer version", { version: "9.0.0" }, "run this command there"],
  ["another architecture", { ...OLD, architecture: "arm64" }, "the package for arm64"],
  ["a half-installed package", { ...OLD, more: "Unfinished corosync\n" }, "corosync is half installed"],
] as const) {
  scenario(`a node with ${what} is left alone and reported`, async (sim) => {
    const states = give(sim, CURRENT, has, OLD);
    const { notUpToDate } = await update(sim);
    expect(notUpToDate).toEqual([{ name: "pve2", reasons: [expect.stringContaining(reason)] }]);
    expect(sim.logged(/^pve2/)).toEqual([]);
    expect(states).toMatchObject([CURRENT, has, CURRENT]);
  });
}

scenario("neither a failed node nor a failed repository keeps the others from the update", async (sim) => {
  const states = give(sim, { ...CURRENT, more: "Unreadable\n" }, OLD, OLD);
  await sim.crash("pve3");
  expect(closing(await update(sim), true).join("\n")).toMatch(
    /pve1 .*cannot be read.*\n.*pve3 .*unreachable/,
  );
  expect(states).toMatchObject([CURRENT, CURRENT, OLD]);
});

scenario(
  "without a package here it copies the executable, and its advice completes the update",
  async (sim) => {
    const states = give(sim, { version: VERSION }, OLD, CURRENT);
    const { notUpToDate } = await update(sim);
    const reasons = [expect.stringContaining("run install.sh on pve1")];
    expect(notUpToDate).toEqual(["pve1", "pve2"].map((name) => ({ name, reasons })));
    expect(states[1]).toEqual({ version: VERSION, packaged: "0.0.1" });

    Object.assign(states[0] ?? {}, CURRENT);
    expect((await update(sim)).notUpToDate).toEqual([]);
    expect(states).toMatchObject([CURRENT, CURRENT, CURRENT]);
  },
);

for (const [what, pattern, reply, message] of [
  ["the transfer fails", /^pve2: dd /, { exitCode: 1 }, "could not be sent to pve2"],
  [
    "apt fails",
    /^pve2: systemctl show tailmox-upgrade/,
    { stdout: "ActiveState=failed\n" },
    "apt failed on pve2",
  ],
  ["the version stays", /^pve2: .*tailmox --version/, { stdout: "tailmox 0.0.1\n" }, "does not have tailmox"],
] as const) {
  scenario(`it stops before the next node if ${what}`, async (sim) => {
    give(sim, CURRENT, OLD, OLD);
    on(sim, pattern, reply);
    expect(await update(sim).catch((error: unknown) => error)).toMatchObject({
      code: "E_UPGRADE",
      message: expect.stringContaining(message),
      fix: expect.stringContaining("tailmox upgrade --tailmox-only"),
    });
    expect(sim.logged(/^pve3/)).toEqual([]);
  });
}

scenario("a full upgrade sends the package too, except to a node that holds it", async (sim) => {
  const states = give(sim, CURRENT, { ...OLD, selection: "hold" }, OLD);
  const { notUpToDate } = await upgrade(sim);
  expect(states).toMatchObject([CURRENT, OLD, CURRENT]);
  expect(notUpToDate).toEqual([{ name: "pve2", reasons: [expect.stringContaining("keeps back tailmox")] }]);
});
