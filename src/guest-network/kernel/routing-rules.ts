/**
 * The host's routing rules keep it closed between `nft flush ruleset` and the repair (docs/dev/facts/guest-network.md#kernel).
 * They refuse only packets that the host would forward, and never its own.
 */

import { z } from "zod";
import type { Writer } from "../../host/host.ts";
import type { Layout } from "../layout.ts";
import { stackOf } from "./commands.ts";
import { localGuests } from "./host-rules.ts";
import { gatewayNames, innerSubnet, TAILNET_DEVICE } from "./names.ts";
import type { Lines } from "./nft.ts";

/** The priorities come before those of Tailscale, which start at 5210. */
const [LOCAL, UNTRANSLATED, AT_HOME, ALLOWED, OTHERS, END] = [5186, 5187, 5188, 5189, 5190, 5191];

/** This unassigned protocol number tells these rules from the user's. */
const PROTOCOL = "87";

/** `forwarders` is set if forwarding is on only for the guests, and names the devices that forwarded before. */
export async function applyRoutingRules(
  writer: Writer,
  layout: Layout,
  forwarders: Lines | undefined,
): Promise<void> {
  const host = stackOf(writer);
  const rules = await host.show(["rule", "show"], z.array(ruleJson));
  const present = rules
    .filter(({ protocol, priority }) => protocol === PROTOCOL && priority >= LOCAL && priority <= END)
    .map(formatRule);
  const wanted = [...new Set(routingRules(layout, forwarders))];
  const missing = wanted.filter((rule) => !present.includes(rule));
  // A refusal is added after its exceptions, and deleted before them.
  const outdated = present.filter((rule) => !wanted.includes(rule)).toReversed();
  await host.ip([
    ...missing.map((rule) => `rule add ${rule} protocol ${PROTOCOL}`),
    ...outdated.map((rule) => `rule del ${rule} protocol ${PROTOCOL}`),
  ]);
}

function routingRules(layout: Layout, forwarders: Lines | undefined): Lines {
  const guests = localGuests(layout);
  // A packet that was not translated would reach the device that has the guest's address at this site.
  const untranslated = guests.map(
    ({ address }) => `pref ${UNTRANSLATED} to ${address} iif ${TAILNET_DEVICE} prohibit`,
  );
  if (!forwarders) return untranslated;
  const atHome = (layout.forwarded ?? []).flatMap(({ address, bridge }) => [
    `to ${address} iif ${TAILNET_DEVICE}`,
    `from ${address} to 100.64.0.0/10 iif ${bridge}`,
  ]);
  const allowed = [
    ...guests.flatMap(({ id }) => [`iif ${gatewayNames(id).uplink}`, `to ${innerSubnet(id)}`]),
    ...forwarders.map((device) => `iif ${device}`),
  ];
  return [
    // On a host with VRFs, the kernel's own rule for local addresses may have been moved behind these.
    `pref ${LOCAL} lookup local`,
    `pref ${END} nop`,
    ...untranslated,
    ...atHome.map((selector) => `pref ${AT_HOME} ${selector} goto ${END}`),
    ...allowed.map((selector) => `pref ${ALLOWED} ${selector} goto ${END}`),
    `pref ${OTHERS} not iif lo blackhole`,
  ];
}

/** `ip` prints a flag as a key with the value null. */
const ruleJson = z.object({
  priority: z.number(),
  protocol: z.string().optional(),
  not: z.null().optional(),
  src: z.string().default("all"),
  dst: z.string().optional(),
  dstlen: z.number().optional(),
  iif: z.string().optional(),
  table: z.string().optional(),
  goto: z.union([z.number(), z.string()]).optional(),
  nop: z.null().optional(),
  action: z.string().optional(),
});

/** Writes a rule as `routingRules` does. */
function formatRule(rule: z.output<typeof ruleJson>): string {
  const words = [
    `pref ${rule.priority}`,
    rule.not === null && "not",
    rule.src !== "all" && `from ${rule.src}`,
    rule.dst && `to ${rule.dst}${rule.dstlen ? `/${rule.dstlen}` : ""}`,
    rule.iif && `iif ${rule.iif}`,
    rule.table && `lookup ${rule.table}`,
    rule.goto && `goto ${rule.goto}`,
    rule.nop === null && "nop",
    rule.action,
  ];
  return words.filter(Boolean).join(" ");
}
