import { expect } from "bun:test";
import { entering } from "../../lab/machines/exec.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { readPolicy } from "../../lab/tailnet/policy.ts";
import { saveShownPolicy } from "../manual/tailnet.ts";
import { runOnTerminal } from "../manual/terminal.ts";
import { untilFirstTest } from "../scenarios/first-test.ts";
import { type DefaultHosts, HOSTS, tagHost } from "./default-hosts.ts";

const [CTRL_C, CTRL_D, ENTER] = ["\x03", "\x04", "\r"];

/** Takes every default. Any other question is cancelled, which makes the command fail. */
export async function answerWithEnter(
  { lab, webhook }: DefaultHosts,
  host: string,
  question: string,
  screen: readonly string[],
): Promise<string> {
  if (question.startsWith("Paste the policy")) return `${await readPolicy(lab.plan)}${CTRL_D}`;
  if (question.includes("Have you saved it?")) await saveShownPolicy(lab, screen);
  if (
    screen.findLast((line) => line.startsWith("Plan for"))?.endsWith(": Tailscale") &&
    question.includes("Continue?")
  )
    await tagHost(lab, host);
  if (
    /● Yes \/|● Show me what to paste|Which stages|Which of these changes|mount points|Heartbeat URL/.test(
      question,
    )
  )
    return ENTER;
  if (question.includes("Webhook URL")) return webhook + ENTER;
  return question.includes("Root password") ? lab.host("first").password + ENTER : CTRL_C;
}

/** Like `typeSetup`, and then waits for the test failover, if that follows an initial sync. */
export async function setUpWithEnter(hosts: DefaultHosts) {
  // The VM is emulated.
  const typed = await typeSetup(hosts, "--boot-timeout 10m");
  if (/test-failover +waiting +follows/.test(typed.second))
    console.log(await untilFirstTest(hosts.lab, HOSTS));
  return typed;
}

/** Runs install.sh and `tailmox setup` on both hosts. Returns the second host's screen, and all questions. */
export async function typeSetup(hosts: DefaultHosts, secondOptions: string) {
  const { lab, install } = hosts;
  const asked: string[] = [];

  async function type(host: string, command: string): Promise<string> {
    const enter = await entering(lab.plan, lab.host(host));
    const { status, screen } = await runOnTerminal(enter, command, (question, shown) => {
      asked.push(question);
      return answerWithEnter(hosts, host, question, shown);
    });
    console.log(screen.join("\n"));
    expect(status).toBe(0);
    return screen.join("\n");
  }

  for (const host of HOSTS) expect(await lab.sh(host, install)).toContain("Next: tailmox setup");
  const server = `--login-server ${loginServer(lab.plan)}`;
  const first = await type("first", `tailmox setup ${server}`);
  const [next = ""] = /tailmox setup --join .*$/.exec(first) ?? [];
  expect(next).toContain(server);
  return { second: await type("second", `${next} ${secondOptions}`), asked };
}
