/** A container that fails over without a mount point gets an empty directory in its place, read-only. */

import { describe, expect, test } from "bun:test";
import { parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { MIRRORS_STATE } from "../../../src/state/records/mirrors.ts";
import { EMPTY_DIRECTORY } from "../../../src/storage-tools/mirror-names.ts";
import { configAt } from "../../../src/versions/config-at.ts";
import { typeCommand } from "../../released/command-line.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { statusOn } from "../health/figures/stories.ts";
import { failback } from "./failback/simulated.ts";
import { failover } from "./on-simulator.ts";

const RISK = { acceptRisks: ["missing-data"] };
const FILMS = "/srv/films,mp=/films,replicate=0";
const placeholder = (path: string) => `${EMPTY_DIRECTORY},mp=${path},replicate=0,ro=1,shared=1`;

function mountsOf(sim: Simulator, name: string) {
  const node = sim.node(name);
  const { settings } = parseGuestConfig(node.read(`/etc/pve/nodes/${name}/lxc/100.conf`) ?? "");
  return Object.fromEntries([...settings].filter(([key]) => /^mp\d/.test(key)));
}

async function failOverWith(sim: Simulator, config: string, replicas = ["pve2"]): Promise<void> {
  sim.node("pve1").write("/srv/films/one.mkv", "a film");
  await sim.addGuest("100", { kind: "ct", replicas, config, schedule: "*/15" });
  await sim.crash("pve1");
  await sim.run("pve2", failover(RISK));
}

describe.each(["zfs", "thin"] as const)("on %s", (storage) => {
  test("the placeholder is no data, hinders neither a test nor a migration, and ends with the failback", () =>
    simulate({ nodes: 3, storage }, async (sim) => {
      await failOverWith(sim, `mp0: ${FILMS}\n`, ["pve3", "pve2"]);
      expect([sim.runningOn("100"), mountsOf(sim, "pve2")]).toEqual([
        ["pve2"],
        { mp0: placeholder("/films") },
      ]);
      expect(sim.output.join("\n")).toContain("/films is empty and read-only until the failback");
      await sim.boot("pve1");
      await sim.wait(600_000);
      await typeCommand(sim, "pve2", "config set replicate-directories on --yes");
      await sim.applySettings();
      await sim.wait(1_200_000);
      expect(sim.nodes.map((node) => node.has(EMPTY_DIRECTORY))).toEqual([true, true, true]);
      expect(sim.node("pve2").read(MIRRORS_STATE.path)).toBeUndefined();
      expect((await statusOn(sim, "pve2")).figures?.guests).toMatchObject([{ leftOut: [] }]);
      await typeCommand(sim, "pve1", "failover pve2 100 --test --yes");
      expect((await statusOn(sim, "pve2")).figures?.guests).toMatchObject([
        { lastTest: { outcome: "passed" } },
      ]);

      sim.node("pve3").trees.edit(EMPTY_DIRECTORY, (editor, path) => editor.remove(path));
      expect(await typeCommand(sim, "pve2", "migrate 100 pve3 --yes")).toEqual(
        expect.objectContaining({ exitCode: 0 }),
      );
      expect([sim.runningOn("100"), mountsOf(sim, "pve3")]).toEqual([
        ["pve3"],
        { mp0: placeholder("/films") },
      ]);
      await sim.wait(1_200_000);
      await sim.run("pve2", failback());
      expect([sim.runningOn("100"), mountsOf(sim, "pve1")]).toEqual([["pve1"], { mp0: FILMS }]);
    }));
});

test("a second failover keeps the placeholder without a question, and the failback still restores the original", () =>
  simulate({ nodes: 5 }, async (sim) => {
    await failOverWith(sim, `mp0: ${FILMS}\n`, ["pve2", "pve3"]);
    const [first = ""] = sim.runningOn("100");
    const second = first === "pve2" ? "pve3" : "pve2";
    await sim.crash(first);
    await sim.run(second, failover({ node: first }));
    expect([sim.runningOn("100"), mountsOf(sim, second)]).toEqual([[second], { mp0: placeholder("/films") }]);
    for (const name of ["pve1", first]) await sim.boot(name);
    await sim.wait(600_000);
    await sim.run(second, failback());
    expect([sim.runningOn("100"), mountsOf(sim, "pve1")]).toEqual([["pve1"], { mp0: FILMS }]);
  }));

test.each([
  ["is left out too", "mp1: /srv/films/new,mp=/films/new,replicate=0", { mp0: placeholder("/films") }],
  ["stays", "lxc.mount.entry: tmpfs films/cache tmpfs create=dir 0 0", {}],
  [
    "only has a similar name",
    "mp1: /srv/2,mp=/films2,replicate=0",
    { mp0: placeholder("/films"), mp1: placeholder("/films2") },
  ],
])("nothing is mounted inside a placeholder: an inner mount point that %s", (_, line, mounts) =>
  simulate({}, async (sim) => {
    for (const path of ["/srv/films/new/two.mkv", "/srv/2/three.mkv"]) sim.node("pve1").write(path, "a film");
    await failOverWith(sim, `mp0: ${FILMS}\n${line}\n`);
    expect([sim.runningOn("100"), mountsOf(sim, "pve2")]).toEqual([["pve2"], mounts]);
  }),
);

const ENTRY = "lxc.mount.entry";
const [FILMS_ENTRY, CACHE_ENTRY] = [
  "/srv/films mnt/films none bind,create=dir 0 0",
  "tmpfs cache tmpfs create=dir 0 0",
];
const EMPTY_ENTRY = "tailmox-empty mnt/films tmpfs ro,mode=755,create=dir,optional 0 0";

test("a directory in lxc.mount.entry gets an empty tmpfs, also in a second failover, and a file or a device gets none", () =>
  simulate({ nodes: 5 }, async (sim) => {
    const entriesOn = (name: string) =>
      parseGuestConfig(sim.node(name).read(`/etc/pve/nodes/${name}/lxc/100.conf`) ?? "")
        .settings.get(ENTRY)
        ?.split("\n");
    const lines = [
      FILMS_ENTRY,
      "/srv/films/one.mkv one.mkv none bind,create=file 0 0",
      "/dev/dri dev/dri none bind,optional,create=dir",
      CACHE_ENTRY,
    ];
    await failOverWith(sim, lines.map((line) => `${ENTRY}: ${line}\n`).join(""), ["pve2", "pve3"]);
    const [first = ""] = sim.runningOn("100");
    const second = first === "pve2" ? "pve3" : "pve2";
    const away = entriesOn(first);
    expect(away?.filter((line) => !line.startsWith("/dev/dri"))).toEqual([CACHE_ENTRY, EMPTY_ENTRY]);
    expect(sim.output.join("\n")).toContain("/mnt/films is empty and read-only until the failback");

    await sim.crash(first);
    await sim.run(second, failover({ node: first }));
    expect([sim.runningOn("100"), entriesOn(second)]).toEqual([[second], away]);
    for (const name of ["pve1", first]) await sim.boot(name);
    await sim.wait(600_000);
    await sim.run(second, failback());
    expect([sim.runningOn("100"), entriesOn("pve1")]).toEqual([["pve1"], lines]);
  }));

test.each([
  ["mp0", placeholder("/films"), FILMS],
  [ENTRY, `${CACHE_ENTRY}\n${ENTRY}: ${EMPTY_ENTRY}`, FILMS_ENTRY],
  [
    ENTRY,
    "/mnt/tailmox-directories/0123456789.live-v1-20270108-120000/files mnt/films none bind 0 0",
    FILMS_ENTRY,
  ],
])("a restore point from the time of a failover does not bring back %s: %s", (key, then, now) => {
  const restored = configAt(`${key}: ${then}\n`, undefined, `${key}: ${now}\n`, []);
  expect(parseGuestConfig(restored).settings.get(key)).toBe(now);
});
