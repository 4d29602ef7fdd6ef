/** Follows the pages of the manual in a lab (docs/dev/testing.md#output-in-the-manual). */
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { entering } from "../../lab/machines/exec.ts";
import { projectDir } from "../../lab/paths.ts";
import { withoutSecrets } from "../../lab/record/secrets.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import type { DefaultHosts } from "../real/default-hosts.ts";
import { answerWithEnter } from "../real/setup-with-enter.ts";
import { type Block, type Command, excerpt, manualPages, parsePage, rewritePage } from "./blocks.ts";
import { ACTIONS, HOST_OF_PROMPT } from "./story.ts";
import { runOnTerminal } from "./terminal.ts";

const FIRST = ["docs/guide/quick-start.md"];
const LAST = ["docs/guide/failover.md", "docs/guide/restore.md"];

/** The blocks of all pages in between change nothing, and see the healthy cluster that setup leaves. */
export function pagesInOrder(): string[] {
  return [...FIRST, ...manualPages().filter((page) => !changesLab(page)), ...LAST];
}

/** Whether the later pages depend on this one. */
export function changesLab(page: string): boolean {
  return [...FIRST, ...LAST].includes(page);
}

/** Returns the page with the real output in its blocks. Throws at the first command with an unexpected exit status. */
export async function followPage(hosts: DefaultHosts, page: string): Promise<string> {
  const text = await readFile(join(projectDir, page), "utf8");
  const blocks: Block[] = [];
  for (const step of parsePage(text)) {
    const where = `${page}:${step.line}`;
    if (step.kind === "action") {
      const action = ACTIONS[step.name];
      if (!action) throw new Error(`${where}: the lab has no action "${step.name}"`);
      console.log(`\n== ${where}: ${step.name}`);
      await action(hosts);
      continue;
    }
    const commands: Command[] = [];
    for (const command of step.commands) {
      console.log(`\n== ${where}: root@${command.host}:~# ${command.typed}`);
      const { status, output } = await runCommand(hosts, step.on, command);
      console.log(output.join("\n"));
      if (status !== step.status)
        throw new Error(`${where}: "${command.typed}" exited with ${status}, not with ${step.status}`);
      commands.push({ ...command, output: excerpt(output, step) });
    }
    blocks.push({ ...step, commands });
  }
  return rewritePage(text, blocks);
}

async function runCommand(hosts: DefaultHosts, on: string | undefined, { host, typed }: Command) {
  const { lab, webhook } = hosts;
  const name = on ?? HOST_OF_PROMPT[host] ?? host;
  // The only departure from the page: Tailscale's own coordination server cannot be reached from the lab.
  const own = ` --login-server ${loginServer(lab.plan)}`;
  const isSetup = typed.startsWith("tailmox setup");
  const { status, screen } = await runOnTerminal(
    await entering(lab.plan, lab.host(name)),
    isSetup ? typed + own : typed,
    (...asked) => (isSetup ? answerWithEnter(hosts, name, ...asked) : agree(asked[0])),
  );
  const passwords = lab.plan.hosts.map(({ password }) => password);
  const text = withoutSecrets(screen.join("\n"));
  if ([...passwords, new URL(webhook).pathname, projectDir].some((secret) => text.includes(secret)))
    throw new Error(`the output of "${typed}" contains a secret or a path of this machine`);
  return { status, output: screen.length === 0 ? [] : text.replaceAll(own, "").split("\n") };
}

/** A question that it does not know is cancelled with Ctrl-C, which makes the command fail. */
function agree(question: string): string {
  if (/type "?yes/i.test(question)) return "yes\r";
  return /Yes \/ . No/.test(question) ? "y" : "\x03";
}
