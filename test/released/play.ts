/**
 * Plays a story on the simulator, and notes all that other programs and later releases can see of it. record.ts stores the
 * notes of a release, and the tests compare them with those of the present code. See docs/dev/releasing.md#record-a-release.
 */

import { basename } from "node:path/posix";
import { type Layout, type Simulator, simulate } from "../sim/simulator.ts";
import { type Answer, typeCommand } from "./command-line.ts";
import { readDashboard } from "./dashboard.ts";
import { loadMoment, type Moment, saveMoment } from "./moments.ts";

export interface Story {
  readonly layout: Layout;
  tell(stage: Stage): Promise<void>;
}

export interface Stage {
  readonly sim: Simulator;
  /** Begins a part of the story. Recordings know a command by this title and its line, so neither may change. */
  scene(title: string): void;
  /** `shown` stands for the line in the recording, if that contains a name which differs from run to run. */
  tailmox(node: string, line: string, shown?: string): Promise<Answer>;
  dashboard(node: string): Promise<void>;
  /** Saves the cluster as it is now, under the title of the scene. */
  keep(): void;
}

export interface Notes {
  /** By "SCENE: LINE". */
  readonly answers: Record<string, Answer>;
  /** The text of /metrics, by scene. */
  readonly metrics: Record<string, string>;
  /** Each form of a volume's name that has existed, with the forms of all tags, snapshots and holds that it has had. */
  readonly names: Record<string, string[]>;
  readonly moments: Record<string, Moment>;
}

export function play({ layout, tell }: Story): Promise<Notes> {
  return simulate(layout, async (sim) => {
    const notes: Notes = { answers: {}, metrics: {}, names: {}, moments: {} };
    let scene = "";
    const note = (line: string, answer: Answer) => {
      const key = `${scene}: ${line}`;
      if (key in notes.answers) throw new Error(`the story already has "${key}"`);
      notes.answers[key] = answer;
      return answer;
    };
    // Provisional names last only from one change to the next.
    sim.onChange.push(() => noteNames(sim, notes.names));
    await tell({
      sim,
      scene(title) {
        scene = title;
      },
      tailmox: async (node, line, shown = line) => note(shown, await typeCommand(sim, node, line)),
      async dashboard(node) {
        const { view, history, metrics } = await readDashboard(sim, node);
        note("/api/view", { exitCode: 0, json: view });
        note("/api/history", { exitCode: 0, json: history });
        notes.metrics[scene] = metrics;
      },
      keep() {
        notes.moments[scene] = saveMoment(sim);
      },
    });
    noteNames(sim, notes.names);
    return notes;
  });
}

function noteNames({ nodes }: Simulator, names: Notes["names"]): void {
  for (const [path, { lv, snapshots }] of nodes.flatMap(({ volumes }) => [...volumes])) {
    const marks = [
      ...(lv?.tags ?? []),
      ...snapshots.flatMap(({ name, holds }) => [`@${name}`, ...[...holds].map((tag) => `hold ${tag}`)]),
    ];
    const name = formOf(basename(path));
    names[name] = [...new Set([...(names[name] ?? []), ...marks.map(formOf)])].sort();
  }
}

/** What the present code lists after it has booted on the disks of a saved moment, by the command line. */
export function readMoment({ layout }: Story, moment: Moment): Promise<Record<string, Answer>> {
  return simulate(layout, async (sim) => {
    await loadMoment(sim, moment);
    const answers: Record<string, Answer> = {};
    for (const line of ["restore --list", "failover", "replicate", "doctor --space"])
      answers[line] = await typeCommand(sim, "pve2", line);
    return answers;
  });
}

/** Replaces what differs from run to run. It keeps the length of a time, by which seconds differ from milliseconds. */
function formOf(name: string): string {
  return name
    .replace(/(?<![\da-z])(?:[\da-f]{8,}|[a-f]*\d[\da-f]*)(?![\da-z])/g, (word) => {
      const isTime = /^(?:17\d{8}(?:\d{3})?|2026\d{4})$/.test(word);
      return isTime ? `TIME${word.length}` : "N";
    })
    .replace(/pve\d/g, "NODE");
}
