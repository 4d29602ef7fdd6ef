/** How tailmox's backups get along with the owner's own jobs, defaults and nights. */

import { expect, test } from "bun:test";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { container, loadPair, PAIR, problemsIn, setUpBackups } from "./pair.ts";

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
