import { mkdir, rm, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { poll } from "../../src/host/run.ts";
import { hostOf } from "../commands/lab-option.ts";
import { hostExec } from "../machines/exec.ts";
import { must } from "../machines/must.ts";
import type { LabPlan } from "../plan.ts";
import type { Words } from "./questions.ts";
import { guestQuestions, questions } from "./questions.ts";
import { readFiles } from "./read-files.ts";
import { withoutSecrets } from "./secrets.ts";

/** Writes down, for one state of the lab, what Proxmox's programs answer. */
export interface Recorder {
  readonly plan: LabPlan;
  /**
   * Runs a command as tailmox does, and keeps what came of it, a failure too. A text is cut at its blanks, and goes
   * through no shell. Several runs of the same command differ by their `variant`.
   */
  say(
    host: string,
    command: string | Words,
    how?: { readonly variant?: string; readonly seconds?: number },
  ): Promise<void>;
  /** Everything that tailmox asks, and the files that it reads; with that of these virtual machines. */
  look(host: string, vms?: readonly number[]): Promise<void>;
  /** A bash script on the way there, of which nothing is kept. Throws unless it ends with 0. */
  sh(host: string, script: string): Promise<string>;
  /** Waits until a bash script ends with 0. Throws after so many seconds. */
  until(host: string, script: string, seconds: number): Promise<void>;
}

/** `folder` is emptied first: what an older Proxmox said must not stay beside the new. */
export async function openRecorder(plan: LabPlan, folder: string): Promise<Recorder> {
  await rm(folder, { recursive: true, force: true });
  await mkdir(join(folder, "commands"), { recursive: true });
  const taken = new Map<string, string>();
  const recorder: Recorder = {
    plan,
    async say(name, command, { variant, seconds = 120 } = {}) {
      const argv = typeof command === "string" ? wordsOf(command) : command;
      const options = { env: { LC_ALL: "C" }, timeoutMs: seconds * 1000 };
      const { exitCode, stdout, stderr, timedOut } = await hostExec(plan, hostOf(plan, name), argv, options);
      const said = {
        argv,
        host: name,
        ...(variant !== undefined && { variant }),
        exitCode,
        ...(timedOut && { timedOut }),
        stdout: withoutSecrets(stdout).split("\n"),
        stderr: withoutSecrets(stderr).split("\n"),
      };
      const file = fileName([...argv, ...(variant === undefined ? [] : [`~${variant}`])].join(" "), taken);
      await writeFile(join(folder, "commands", file), `${JSON.stringify(said, null, 1)}\n`);
    },
    async look(name, vms = []) {
      const all = [...questions(name), ...vms.flatMap((vmid) => guestQuestions(name, vmid))];
      // Each is a perl program that loads all of Proxmox: more at once only wait for each other.
      const ask = async (): Promise<void> => {
        for (let argv = all.shift(); argv; argv = all.shift()) await recorder.say(name, argv);
      };
      await Promise.all([ask(), ask(), ask()]);
      const { files, folders, links } = await readFiles(plan, hostOf(plan, name));
      for (const [path, text] of files) {
        await mkdir(dirname(join(folder, "files", path)), { recursive: true });
        await writeFile(join(folder, "files", path), withoutSecrets(text));
      }
      const looked = { host: name, folders, links };
      await writeFile(join(folder, "folders.json"), `${JSON.stringify(looked, null, 1)}\n`);
    },
    sh: (name, script) => must(plan, hostOf(plan, name), script, { timeoutMs: 120_000 }),
    async until(name, script, seconds) {
      const come = await poll(seconds * 1000, 1_000, async () => {
        const argv = ["bash", "-c", script] as const;
        const { exitCode } = await hostExec(plan, hostOf(plan, name), argv, { timeoutMs: 60_000 });
        return exitCode === 0 ? true : undefined;
      });
      if (!come) throw new Error(`this condition was still false on ${name} after ${seconds} s: ${script}`);
    },
  };
  return recorder;
}

function wordsOf(command: string): Words {
  const [program = "", ...more] = command.split(" ");
  return [program, ...more];
}

/** Readable, and safe on every file system; two commands that would share one get a number. */
function fileName(words: string, taken: Map<string, string>): string {
  const short = words
    .replace(" --output-format json", "")
    .replace(/[^\w.=~]+/g, "-")
    .slice(0, 100);
  for (let number = 1; ; number++) {
    const name = `${short}${number === 1 ? "" : `.${number}`}.json`;
    if ((taken.get(name) ?? words) !== words) continue;
    taken.set(name, words);
    return name;
  }
}
