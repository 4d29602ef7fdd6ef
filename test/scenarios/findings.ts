import { expect } from "bun:test";
import { z } from "zod";
import { hostExec } from "../../lab/machines/exec.ts";
import { poll } from "../../src/host/run.ts";
import type { Fixture } from "./fixture.ts";

/**
 * What doctor says on a host, in its order, as "id member member"; without what is true of all that happens here:
 * a root of the real programs may have Debian's corosync, and the links are cut again and again, which also disconnects nodes from the control server.
 */
export async function findingsOn(fixture: Fixture, host: string): Promise<string[]> {
  const found = (await allFindingsOn(fixture, host)).filter(
    ({ id }) => !["old-corosync", "restless", "control-server"].includes(id),
  );
  return found.map(({ id, members }) => [id, ...members].join(" "));
}

export async function allFindingsOn(fixture: Fixture, host: string) {
  // The lab's machine may be busy with another lab: then members are late.
  const argv = ["tailmox", "doctor", "--json", "--wait", "16s"] as const;
  const { stdout } = await hostExec(fixture.plan, fixture.host(host), argv, { timeoutMs: 40_000 });
  return json.parse(JSON.parse(stdout)).result.findings;
}

/** The commands of the advice for one finding, up to the end of their sentence. */
export async function adviceFor(fixture: Fixture, host: string, id: string): Promise<string> {
  await fixture.tailmox(host, "doctor");
  const { fix } = (await allFindingsOn(fixture, host)).find((one) => one.id === id) ?? {};
  return /[Oo]n pve\d: (.*?)(?:\. |$)/.exec(fix ?? "")?.[1] ?? "false";
}

/** Waits for what doctor says on a host; gives what it said last. */
export async function untilFindings(
  fixture: Fixture,
  host: string,
  isWanted: (findings: readonly string[]) => boolean,
  withinMs = 60_000,
): Promise<string[]> {
  let last: string[] = [];
  await poll(withinMs, 1_000, async () => {
    last = await findingsOn(fixture, host);
    return isWanted(last) || undefined;
  });
  return last;
}

/** Waits until doctor names this first on a host, of all but what is `always` true there. */
export async function expectFirst(
  fixture: Fixture,
  host: string,
  finding: string,
  always?: string,
): Promise<void> {
  const first = (findings: readonly string[]) => findings.find((one) => one !== always);
  const last = await untilFindings(fixture, host, (findings) => first(findings) === finding);
  expect(first(last)).toBe(finding);
}

/**
 * Runs `doctor --fix`, and expects that it leaves nothing that it could repair. Its exit code is 1 if another problem
 * remains, such as the link failures of the last hour.
 */
export async function expectRepaired(fixture: Fixture, host: string): Promise<void> {
  const argv = ["tailmox", "doctor", "--fix", "--yes", "--json", "--wait", "30s"] as const;
  const { exitCode, stdout } = await hostExec(fixture.plan, fixture.host(host), argv, { timeoutMs: 300_000 });
  const { findings } = json.parse(JSON.parse(stdout)).result;
  expect(findings.filter(({ fixable }) => fixable)).toEqual([]);
  expect(exitCode).toBe(findings.some(({ level }) => level !== "advice") ? 1 : 0);
}

const json = z.object({
  result: z.object({
    findings: z.array(
      z.object({
        id: z.string(),
        members: z.array(z.string()),
        fix: z.string().nullish(),
        level: z.string(),
        fixable: z.boolean(),
      }),
    ),
  }),
});
