/** Finds the customizations of a host that keep other nodes from running commands on it, or that revert needed edits. */

import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { plain } from "../../host/log.ts";
import { READ_ROOT_LOGIN } from "../../host/programs.ts";
import { inTailnetRange } from "../../ip.ts";
import { CLUSTER_KEYS } from "../../pve/files/root-keys.ts";
import type { Problem } from "../../state/problem.ts";
import { brokenRules, type Login } from "./sshd-rules.ts";

interface Target {
  readonly name: string;
  readonly address: string;
  /** The addresses of the other nodes. Without any, the host's own address stands for them. */
  readonly sources: readonly string[];
  /** pvecm is about to run there, and will edit sshd_config and link root's keys. */
  readonly isJoining?: boolean;
}

type Found = Omit<Problem, "members">;
/** Returns the rest of each line of read-root-login.pl that starts with these words. */
type Facts = (start: string) => string[];

/** It starts sshd and root's shell, so it is not among the probes that the monitor repeats. */
export async function readLoginProblems(
  reader: Pick<Reader, "run">,
  given: Target,
  timeoutMs = 20_000,
): Promise<Problem[]> {
  const target = { ...given, sources: given.sources.length > 0 ? given.sources : [given.address] };
  const { name, address, sources, isJoining } = target;
  const argv = [...READ_ROOT_LOGIN, isJoining ? "joined" : "now", address, ...sources] as const;
  const lines = plain((await reader.run(argv, { timeoutMs })).stdout).split("\n");
  const facts: Facts = (start) =>
    lines.flatMap((line) => (line.startsWith(`${start} `) ? line.slice(start.length + 1) : []));
  const checks = facts("end").length > 0 ? [sshd, shell, keys, passwordLogin, managed] : [unchecked];
  return checks.flatMap((check) => check(facts, target)).map((one) => ({ ...one, members: [name] }));
}

/** The problems with which a cluster would not work. */
export async function loginObstacles(reader: Pick<Reader, "run">, target: Target): Promise<UserError[]> {
  return (await readLoginProblems(reader, target))
    .filter(({ level }) => level === "broken")
    .map(({ what, why, fix }) => new UserError("E_ROOT_LOGIN", what, { likely: why.slice(0, -1), fix }));
}

const NEEDS_SSH = "Proxmox and tailmox log in as root on port 22 for migration, replication and consoles.";
const RELOAD = "sshd -t && systemctl reload ssh";

function unchecked(facts: Facts, { name }: Target): Found[] {
  const [reason = "there was no answer"] = facts("invalid");
  const what = `sshd and root's shell on ${name} could not be checked: ${reason}`;
  const fix = `on ${name}: sshd -t; systemctl status ssh`;
  return [{ id: "login-unchecked", level: "advice", what, why: NEEDS_SSH, fix }];
}

function sshd(facts: Facts, target: Target): Found[] {
  const { name, address, sources } = target;
  const error = facts("invalid").find((line) => / line \d+: (?!Deprecated|Unsupported option)/.test(line));
  if (error !== undefined) {
    const what = `sshd's configuration on ${name} is invalid: ${error}`;
    const why = "sshd cannot be reloaded, and will not start after a reboot.";
    return [{ id: "sshd-config", level: "broken", what, why, fix: `correct that line, then run: ${RELOAD}` }];
  }
  if (facts("setting").length === 0) return unchecked(facts, target);
  const broken = brokenRules(
    sources.map(
      (source): Login => ({
        setting: (keyword) => facts(`setting ${source} ${keyword.toLowerCase()}`).flatMap(wordsOf),
        ...{ source, address, groups: facts("groups").flatMap(wordsOf) },
        hasSocket: facts("socket").includes("active"),
      }),
    ),
  );
  const found = (rules: typeof broken, what: string, rest: Pick<Found, "id" | "level" | "why">): Found[] => {
    if (rules.length === 0) return [];
    const causes = rules.flatMap(({ keyword, words }) => linesOf(facts, keyword, words));
    const values = rules.flatMap(({ keyword, remedy }) =>
      "value" in remedy ? `${keyword} ${remedy.value}` : [],
    );
    const edits = rules.flatMap(({ remedy }) => ("edit" in remedy ? remedy.edit : []));
    const steps = [...edits, ...(values.length > 0 ? [exception(facts, sources, values)] : [])];
    const fix = `on ${name}, ${steps.join("; ")}. Then run: ${RELOAD}`;
    return [{ ...rest, what: `sshd on ${name} ${what}: ${causes.join(", ")}`, fix }];
  };
  const { login = [], tunnel = [] } = Object.groupBy(broken, (rule) =>
    rule.isForTunnel ? "tunnel" : "login",
  );
  const why = "Proxmox sends a live migration through an SSH tunnel by default.";
  return [
    ...found(login, "is set to refuse the other nodes", {
      id: "sshd-config",
      level: "broken",
      why: NEEDS_SSH,
    }),
    ...found(tunnel, "forbids forwarding", { id: "sshd-forwarding", level: "advice", why }),
  ];
}

function wordsOf(text: string): string[] {
  return text.replaceAll('"', "").split(/[ \t]+/);
}

/** The lines with a keyword, in the order in which sshd reads them. */
function configLines(facts: Facts, keyword: string) {
  return facts("line").flatMap((line) => {
    const [, place = "", key = "", value = ""] = /^([^:]+:\d+) (\w+) ([^\n]*)/.exec(line) ?? [];
    return key.toLowerCase() === keyword.toLowerCase() ? [{ place, value }] : [];
  });
}

/** sshd does not say where a value comes from, so this looks for the lines that have it, or else have its keyword. */
function linesOf(facts: Facts, keyword: string, words: readonly string[]): string[] {
  const all = configLines(facts, keyword);
  const same = all.filter(({ value }) => words.includes(wordsOf(value)[0] ?? ""));
  if (all.length === 0) return [`"${keyword} ${words.join(" ")}"`];
  return (same.length > 0 ? same : all).map(({ place, value }) => `"${keyword} ${value}" in ${place}`);
}

/** A Match block overrides the general settings, and the first such block wins. */
function exception(facts: Facts, sources: readonly string[], values: readonly string[]): string {
  const from = new Set(sources.map((one) => (inTailnetRange(one) ? "100.64.0.0/10" : one)));
  // Admitting root must not admit its password.
  const keysOnly = values.some((one) => one.endsWith(" root")) ? ["PermitRootLogin prohibit-password"] : [];
  const lines = [`Match User root Address ${[...from].join(",")}`, ...new Set([...keysOnly, ...values])].map(
    (line) => `"${line}"`,
  );
  const [first] = configLines(facts, "Match");
  const where = first ? `above ${first.place}` : "at the end of /etc/ssh/sshd_config";
  return `add the lines ${lines.join(", ")} ${where}, and indent all but the first`;
}

function shell(facts: Facts, { name }: Target): Found[] {
  const [[fault], [line]] = [facts("shell-fault"), facts("shell-line")];
  if (fault === undefined) return [];
  const [account, program = ""] = facts("shell").flatMap(wordsOf);
  const prints = fault === "prints";
  const isFish = program.endsWith("/fish");
  const guard = isFish ? "if status is-interactive; ...; end" : "case $- in *i*) ... ;; esac";
  const culprit = line ?? `the commands in ${isFish ? "/root/.config/fish" : "its startup files"}`;
  return [
    {
      id: "root-shell",
      level: "broken",
      what: `root's shell on ${name} ${prints ? "adds its own output to" : "does not run"} commands from other nodes: see ${line ?? `${program} in ${account}`}`,
      why: prints
        ? "Proxmox takes that output for data, so joins, migration and replication fail."
        : NEEDS_SSH,
      fix:
        prints || line
          ? `on ${name}, restrict ${culprit} to interactive shells: ${guard}`
          : `on ${name}: usermod --shell /bin/bash root`,
    },
  ];
}

function keys(facts: Facts, { name, isJoining }: Target): Found[] {
  if (isJoining || facts("keys").length === 0) return [];
  return [
    {
      id: "keys-unlinked",
      level: "advice",
      what: `/root/.ssh/authorized_keys on ${name} is no longer a link to ${CLUSTER_KEYS}`,
      why: "That node does not learn the keys of new nodes. Configuration management often replaces the link.",
      fix: `on ${name}, run pvecm updatecerts, which restores the link and gives the keys in that file access to every node`,
    },
  ];
}

function passwordLogin(facts: Facts, { name }: Target): Found[] {
  const has = (when: string, setting: string) =>
    facts(`outside-${when}`).some((one) => one.endsWith(` ${setting}`));
  if (has("before", "permitrootlogin yes") || !has("after", "permitrootlogin yes")) return [];
  const takesPassword = ["password", "kbdinteractive"].some((one) =>
    has("after", `${one}authentication yes`),
  );
  const tookKey = ["without", "prohibit"].some((one) => has("before", `permitrootlogin ${one}-password`));
  if (tookKey && !takesPassword) return [];
  return [
    {
      id: "root-login-opened",
      level: "advice",
      what: `Proxmox will allow root to log in over SSH with a ${takesPassword ? "password" : "key"} (PermitRootLogin yes)`,
      why: "The nodes need only a login with a key, from the tailnet.",
      fix: `to keep the restriction on ${name}, see tailmox help customized-hosts`,
    },
  ];
}

function managed(facts: Facts, { name }: Target): Found[] {
  return facts("managed").map((line) => {
    const [place = "", tool = ""] = wordsOf(line);
    const needed = place.startsWith("/etc/hosts:")
      ? "the nodes' tailnet addresses"
      : "root's login with a key";
    return {
      id: "managed-file",
      level: "advice",
      what: `${place} on ${name} says that ${tool} manages this file`,
      why: `Its next run may remove ${needed}, which the cluster needs.`,
      fix: `make ${tool} keep ${needed}; see tailmox help customized-hosts`,
    };
  });
}
