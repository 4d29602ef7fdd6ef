import { describe, expect, test } from "bun:test";
import { planSnippets, replicaTargets } from "../../../../src/cluster/replicas/snippets.ts";
import { applySteps } from "../../../../src/host/step.ts";
import { parseSections } from "../../../../src/pve/files/section-file.ts";
import { parseGuestConfig } from "../../../../src/pve/guests/config.ts";
import { snippetsOf } from "../../../../src/pve/guests/snippets.ts";
import { killAtEachChange, type Simulator, simulate, type Work } from "../../../sim/simulator.ts";

const HOOK = "/srv/files/snippets/hook.sh";
const USES_HOOK = "hookscript: files:snippets/hook.sh\n";
const [FIRST, SECOND, FOREIGN] = ["#!/bin/sh\necho 1\n", "#!/bin/sh\necho 2\n", "#!/bin/sh\necho other\n"];

async function prepare(sim: Simulator, storageOptions = "", replicas = ["pve2"]): Promise<void> {
  const node = sim.node("pve1");
  const storages = node.read("/etc/pve/storage.cfg");
  node.write("/etc/pve/storage.cfg", `${storages}\ndir: files\n\tpath /srv/files\n${storageOptions}`);
  for (const one of sim.nodes) one.write("/srv/files/readme", "");
  node.write(HOOK, FIRST);
  await sim.addGuest("100", { replicas, running: false, config: USES_HOOK });
}

const copy: Work<readonly string[]> = async (cluster, ui) => {
  const config = await cluster.config();
  const targets = await replicaTargets(config, cluster.here.name);
  const { steps, warnings } = await planSnippets(cluster, config, targets);
  await applySteps(cluster.here, steps, ui.progress);
  return warnings;
};

describe("the copies of hookscripts and snippets", () => {
  test("only the node with the replica gets the file", () =>
    simulate({}, async (sim) => {
      await prepare(sim);
      expect(await sim.run("pve1", copy)).toEqual([]);
      expect(sim.nodes.map((node) => node.read(HOOK))).toEqual([FIRST, FIRST, undefined]);
      sim.log.length = 0;
      await sim.run("pve1", copy);
      expect(sim.logged(/write|systemctl (?:start|enable)/)).toEqual([]);
    }));

  test("the step keeps the copies current after a move", () =>
    simulate({}, async (sim) => {
      await prepare(sim, "", ["pve2", "pve3"]);
      const second = sim.node("pve2");
      await sim.applySettings();
      expect(second.read(HOOK)).toBe(FIRST);
      await sim.run("pve1", ({ here }) =>
        here.change({ what: "migrate", undo: "nothing" }, (writer) =>
          writer.run(["qm", "migrate", "100", "pve2"], { timeoutMs: 600_000 }),
        ),
      );
      second.write(HOOK, SECOND);
      await sim.applySettings();
      expect(sim.nodes.map((node) => node.read(HOOK))).toEqual([FIRST, SECOND, SECOND]);
    }));

  test("a killed update is completed by the next one", async () => {
    const kills = await killAtEachChange({}, async (sim, interrupted) => {
      await prepare(sim);
      await sim.run("pve1", copy);
      sim.node("pve1").write(HOOK, SECOND);
      await interrupted("pve1", copy);
      sim.node("pve1").write(HOOK, `${SECOND}echo 3\n`);
      await sim.run("pve1", copy);
      expect(sim.node("pve2").read(HOOK)).toBe(`${SECOND}echo 3\n`);
    });
    expect(kills).toBeGreaterThan(1);
  });

  test("a different file stays, and is replaced once the user has followed the advice", () =>
    simulate({}, async (sim) => {
      await prepare(sim);
      sim.node("pve2").write(HOOK, FOREIGN);
      expect((await sim.run("pve1", copy)).join()).toContain(`run on pve2: mv ${HOOK} /root/`);
      await sim.run("pve1", copy);
      expect(sim.node("pve2").read(HOOK)).toBe(FOREIGN);
      sim.node("pve2").write(HOOK, undefined);
      await sim.run("pve1", copy);
      expect(sim.node("pve2").read(HOOK)).toBe(FIRST);
    }));

  test.each([
    ["somebody has edited it", FOREIGN, async (sim: Simulator) => sim.node("pve2").write(HOOK, FOREIGN)],
    [
      "a guest of the target uses it",
      FIRST,
      (sim: Simulator) => sim.addGuest("200", { on: "pve2", running: false, config: USES_HOOK }),
    ],
  ])("a copy is no longer updated when %s", (_, expected, change) =>
    simulate({}, async (sim) => {
      await prepare(sim);
      await sim.run("pve1", copy);
      await change(sim);
      sim.node("pve1").write(HOOK, SECOND);
      await sim.run("pve1", copy);
      expect(sim.node("pve2").read(HOOK)).toBe(expected);
    }),
  );

  test("a third node's file of the same name does not replace a copy", () =>
    simulate({}, async (sim) => {
      await prepare(sim);
      await sim.run("pve1", copy);
      sim.node("pve3").write(HOOK, FOREIGN);
      await sim.addGuest("300", { on: "pve3", replicas: ["pve2"], running: false, config: USES_HOOK });
      expect((await sim.run("pve3", copy)).join()).toContain("pve2 has a different file");
      expect(sim.node("pve2").read(HOOK)).toBe(FIRST);
    }));

  test("a copy is not deleted with its original, and a large file is not sent", () =>
    simulate({}, async (sim) => {
      await prepare(sim);
      await sim.run("pve1", copy);
      sim.node("pve1").write(HOOK, undefined);
      expect((await sim.run("pve1", copy)).join()).toContain("it does not exist on pve1");
      sim.node("pve1").write(HOOK, "x".repeat(2 ** 20 + 1));
      expect((await sim.run("pve1", copy)).join()).toContain("not a regular file of at most");
      expect(sim.node("pve2").read(HOOK)).toBe(FIRST);
    }));

  test.each([
    ["is not mounted there", "\tis_mountpoint yes\n"],
    ["is shared", "\tshared 1\n"],
    ["is restricted to the source", "\tnodes pve1\n"],
  ])("nothing is written if the storage %s", (_, options) =>
    simulate({}, async (sim) => {
      await prepare(sim, options);
      await sim.run("pve1", copy);
      expect(sim.node("pve2").read(HOOK)).toBeUndefined();
    }),
  );
});

test("the path of a snippet follows its storage, and never leaves the snippet directory", () => {
  const storages = parseSections(
    "dir: a\n\tpath /srv/a/\n\ndir: b\n\tpath /srv/b\n\tcontent-dirs iso=cds,snippets=/own/scripts\n\nnfs: c\n\tserver nas\n\nzfspool: d\n\tpool tank\n",
  );
  const config = parseGuestConfig(
    "hookscript: a:snippets/my hook.sh\ncicustom: user=b:snippets/u.yml,meta=c:snippets/m.yml,vendor=d:snippets/v.yml,network=a:snippets/../x\n",
  );
  expect(snippetsOf(config, storages).map(({ path }) => path)).toEqual([
    "/srv/a/snippets/my hook.sh",
    "/srv/b/own/scripts/u.yml",
    "/mnt/pve/c/snippets/m.yml",
    undefined,
    undefined,
  ]);
});
