/** Follows the pages of the manual in a lab (docs/dev/contributing.md#output-in-the-manual). */
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { entering } from "../../lab/machines/exec.ts";
import { projectDir } from "../../lab/paths.ts";
import { withoutSecrets } from "../../lab/record/secrets.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { readPolicy } from "../../lab/tailnet/policy.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { type Block, type Command, excerpt, manualPages, parsePage, rewritePage } from "./blocks.ts";
import { ACTIONS } from "./story.ts";
import { openingLinks, saveShownPolicy } from "./tailnet.ts";
import { runOnTerminal } from "./terminal.ts";

const FIRST = ["docs/howto/setup-stages.md"];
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
      commands.push({ ...command, output: excerpt(output, step.from) });
    }
    blocks.push({ ...step, commands });
  }
  return rewritePage(text, blocks);
}

async function runCommand(lab: Fixture, { host, typed }: Command) {
  // The only departure from the page: Tailscale's own coordination server cannot be reached from the lab.
  const own = ` --login-server ${loginServer(lab.plan)}`;
  const isSetup = typed.startsWith("tailmox setup");
  const enter = await entering(lab.plan, lab.host(host));
  const session = runOnTerminal(enter, isSetup ? typed + own : typed, (...asked) => answer(lab, ...asked));
  const { status, screen } = await (isSetup ? openingLinks(lab, session) : session);
  const passwords = lab.plan.hosts.map(({ password }) => password);
  const text = withoutSecrets(screen.join("\n"));
  if ([...passwords, WEBHOOK_PATH, projectDir].some((secret) => text.includes(secret)))
    throw new Error(`the output of "${typed}" contains a secret or a path of this machine`);
  return { status, output: screen.length === 0 ? [] : text.replaceAll(own, "").split("\n") };
}

const [CTRL_C, CTRL_D, ENTER, DOWN] = ["\x03", "\x04", "\r", "\x1b[B"];
const WEBHOOK_PATH = "/secret-topic";

/** The keys that select every stage of setup's list. */
function selectAll(question: string): string {
  const boxes = question.match(/[◻◼]/g) ?? [];
  return boxes.map((box) => (box === "◻" ? " " : "")).join(DOWN) + ENTER;
}

/** Agrees to everything. A question that it does not know is cancelled, which makes the command fail. */
async function answer(lab: Fixture, question: string, screen: readonly string[]): Promise<string> {
  const { plan } = lab;
  const witness = lab.host("witness").wan?.address;
  if (question.startsWith("Paste the policy")) return `${await readPolicy(plan)}${CTRL_D}`;
  if (question.includes("Have you saved it?")) await saveShownPolicy(lab, screen);
  if (question.includes("Which stages")) return selectAll(question);
  if (/● Yes \/|● Show me what to paste/.test(question)) return ENTER;
  if (/Yes \/ . No/.test(question)) return "y";
  if (/type "?yes|yes\/no/i.test(question)) return `yes${ENTER}`;
  if (question.includes("SSH destination")) return `root@${witness}${ENTER}`;
  if (question.includes("Heartbeat URL")) return ENTER;
  if (question.includes("Webhook URL")) return `http://${witness}:9000${WEBHOOK_PATH}${ENTER}`;
  const host = plan.hosts.find(({ name }) => question.includes(name));
  if (host && question.includes("Name of the site")) return `${host.site}${ENTER}`;
  return host && /password/i.test(question) ? `${host.password}${ENTER}` : CTRL_C;
}
