import { runOk } from "../../scripts/run-ok.ts";
import type { HostPlan } from "../plan.ts";
import { inNamespace } from "./in-namespace.ts";

/** What a host's contract says: Mbit/s in all, whoever it speaks to. */
interface HostLine {
  readonly upMbit: number;
  readonly downMbit: number;
  /** Before the line, at both ends of it: as deep as those of home routers and of their providers. */
  readonly queueBytes: number;
}

/**
 * Puts a line before a host, as a home has one. The relay limits pairs of hosts; this limits all that one host sends and
 * all that it receives.
 */
export async function setHostLine(
  { namespace }: HostPlan,
  { upMbit, downMbit, queueBytes }: HostLine,
): Promise<void> {
  const tbf = (mbit: number) => ["tbf", "rate", `${mbit}mbit`, "burst", "16k", "limit", String(queueBytes)];
  const all = ["protocol", "all", "u32", "match", "u32", "0", "0"];
  const redirect = ["action", "mirred", "egress", "redirect", "dev", "down0"];
  const commands: readonly (readonly [string, ...string[]])[] = [
    ["tc", "qdisc", "replace", "dev", "wan0", "root", ...tbf(upMbit)],
    ["ip", "link", "add", "down0", "type", "ifb"],
    ["ip", "link", "set", "down0", "up"],
    ["tc", "qdisc", "replace", "dev", "down0", "root", ...tbf(downMbit)],
    ["tc", "qdisc", "add", "dev", "wan0", "handle", "ffff:", "ingress"],
    ["tc", "filter", "add", "dev", "wan0", "parent", "ffff:", ...all, ...redirect],
  ];
  for (const argv of commands) await runOk(inNamespace(namespace, argv), { timeoutMs: 10_000 });
}

/** No line before it any more. */
export async function removeHostLine({ namespace }: HostPlan): Promise<void> {
  const commands: readonly (readonly [string, ...string[]])[] = [
    ["tc", "qdisc", "del", "dev", "wan0", "root"],
    ["tc", "qdisc", "del", "dev", "wan0", "ingress"],
    ["ip", "link", "del", "down0"],
  ];
  for (const argv of commands) await runOk(inNamespace(namespace, argv), { timeoutMs: 10_000 });
}
