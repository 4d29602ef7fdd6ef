/** Follows the pages of the manual in a lab (docs/contributing.md#output-in-the-manual). */
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { entering } from "../../lab/machines/exec.ts";
import { projectDir } from "../../lab/paths.ts";
import { withoutSecrets } from "../../lab/record/secrets.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { type Block, type Command, manualPages, parsePage, rewritePage } from "./blocks.ts";
import { ACTIONS } from "./story.ts";
import { runOnTerminal } from "./terminal.ts";

const FIRST = ["docs/quick-start.md"];
const LAST = ["docs/failover.md", "docs/failback.md", "docs/restore.md"];

/** The blocks of all pages in between change nothing, and see the healthy cluster that the quick start leaves. */
export function pagesInOrder(): string[] {
  return [...FIRST, ...manualPages().filter((page) => !changesLab(page)), ...LAST];
}

/** Whether the later pages depend on this one. */
export function changesLab(page: string): boolean {
  return [...FIRST, ...LAST].includes(page);
}

/** Returns the page with the real output in its blocks. Throws at the first command with an unexpected exit status. */
export async function followPage(lab: Fixture, page: string): Promise<string> {
  const text = await readFile(join(projectDir, page), "utf8");
  const blocks: Block[] = [];
  for (const step of parsePage(text)) {
    const where = `${page}:${step.line}`;
    if (step.kind === "action") {
      const action = ACTIONS[step.name];
      if (!action) throw new Error(`${where}: the lab has no action "${step.name}"`);
      console.log(`\n== ${where}: ${step.name}`);
      await action(lab);
      continue;
    }
    const commands: Command[] = [];
    for (const command of step.commands) {
      console.log(`\n== ${where}: root@${command.host}:~# ${command.typed}`);
      const { status, output } = await runCommand(lab, command);
      console.log(output.join("\n"));
      if (status !== step.status)
        throw new Error(`${where}: "${command.typed}" exited with ${status}, not with ${step.status}`);
      commands.push({ ...command, output });
    }
    blocks.push({ ...step, commands });
  }
  return rewritePage(text, blocks);
}

async function runCommand(lab: Fixture, { host, typed }: Command) {
  // The only departure from the page: Tailscale's own coordination server cannot be reached from the lab.
  const command = typed.replace("--auth-key-file", `--login-server ${loginServer(lab.plan)} $&`);
  const enter = await entering(lab.plan, lab.host(host));
  const { status, screen } = await runOnTerminal(enter, command, (question) => answer(lab, question));
  const key = (await lab.sh(host, "cat /root/tailnet.key")).trim();
  const passwords = lab.plan.hosts.map(({ password }) => password);
  const text = withoutSecrets(screen.join("\n"));
  if ([key, ...passwords, projectDir].some((secret) => text.includes(secret)))
    throw new Error(`the output of "${typed}" contains a secret or a path of this machine`);
  return { status, output: screen.length === 0 ? [] : text.split("\n") };
}

const CTRL_C = "\x03";

/** Agrees to everything. A question that it does not know is cancelled, which makes the command fail. */
function answer({ plan }: Fixture, question: string): string {
  if (/Yes \/ . No/.test(question)) return "y";
  if (/type "?yes|yes\/no/i.test(question)) return "yes\r";
  const host = plan.hosts.find(({ name }) => question.includes(name));
  return host && /password/i.test(question) ? `${host.password}\r` : CTRL_C;
}
