/** How tailmox's backups get along with the owner's own jobs, defaults and nights. */

import { expect, test } from "bun:test";
import { untilIdle } from "../../sim/days.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { passNight } from "../setup/home-story.ts";
import {
  backUpNow,
  container,
  loadPair,
  PAIR,
  problemsIn,
  promisesIn,
  setUpBackups,
  switchCopies,
} from "./pair.ts";

const JOBS = "/etc/pve/jobs.cfg";
const DEFAULTS = "/etc/vzdump.conf";
const VM = "name: house\nmemory: 512\nonboot: 1\nscsi0: local:101/vm-101-disk-0.raw,size=4G\n";
const said = (sim: Simulator) => sim.output.join(" ").replace(/\s+/g, " ");

test("the plan and an alert name the data that vzdump.conf excludes from a container's backup", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests: { 100: container("100", 4), 101: VM } });
    const lines =
      '#exclude-path: /home\nexclude-path: /var/lib/docker /var/log/journal\nexclude-path: "/srv/my files"\n';
    sim.node("pve1").write(DEFAULTS, lines);
    await setUpBackups(sim);
    const lack =
      "backups of guest 100 lack /var/lib/docker and /srv/my files, which /etc/vzdump.conf on pve1";
    expect(said(sim)).toContain(lack);
    expect(await problemsIn(sim)).toMatchObject([
      { id: "backup-incomplete", level: "danger", what: expect.stringContaining(lack) },
    ]);
    sim.node("pve1").write(DEFAULTS, "exclude-path: /var/log/journal /var/cache\n");
    expect(await problemsIn(sim)).toEqual([]);
  }));

test("they also name what the owner's job excludes, if its archives are copied", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim);
    const job =
      "vzdump: own\n\tschedule 00:30\n\tall 1\n\texclude-path /srv\n\texclude-path /opt\n\tstorage local\n";
    sim.node("pve1").write(JOBS, job);
    await setUpBackups(sim);
    expect(said(sim)).toContain("lack /srv and /opt, which your backup job own excludes");
    expect(await problemsIn(sim)).toMatchObject([{ id: "backup-incomplete", guests: ["100"] }]);
  }));

test('a run that has waited for quorum until the afternoon shuts no guest down, but "Run now" does', () =>
  simulate({ ...PAIR, qdevice: false }, async (sim) => {
    await loadPair(sim, { guests: { 100: container("100", 4, "tags: tailmox-backup-stop\n") } });
    await switchCopies(sim, "on");
    await passNight(sim);
    await sim.crash("pve2");
    await sim.wait(120_000);
    sim.clock.leap(36 * 60);
    await sim.boot("pve2");
    await sim.wait(120_000);
    await untilIdle(sim);
    expect(sim.logged(/in the mode stop/)).toHaveLength(1);
    expect(sim.logged(/vzdump 100 failed/)).toHaveLength(1);
    expect(promisesIn(sim)[0]?.obstacle?.reason).toContain("was not shut down for its backup");
    await sim.wait(60_000);
    await backUpNow(sim, "tailmox-backups-stop");
    expect(sim.logged(/in the mode stop/)).toHaveLength(2);
    expect([promisesIn(sim)[0]?.obstacle, sim.runningOn("100")]).toEqual([undefined, ["pve1"]]);
  }));
