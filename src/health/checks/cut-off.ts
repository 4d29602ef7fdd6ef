import { asRemoved, type InspectedCluster, type InspectedNode } from "../../cluster/inspection/inspected.ts";
import { isStarting } from "../../cluster/inspection/node-facts.ts";
import { inspectedSiteOf, inspectedSites } from "../../cluster/inspection/sites.ts";
import { shutdownCommands } from "../../cluster/removed-node.ts";
import { timeSpan } from "../../format.ts";
import type { Host } from "../../host/host.ts";
import { endpointOf, inTailnetRange } from "../../ip.ts";
import { internetWaitOf } from "../../quorum/no-quorum/internet-wait.ts";
import { ENABLE_TUN, lockedOutWarning, SIGN_HOST } from "../../tailnet/cli/fit.ts";
import { AFTER_HEADSCALE_LOGOUT, ownLoginServer } from "../../tailnet/cli/login.ts";
import { DEFAULT_TAG } from "../../tailnet/cli/tailnet.ts";
import type { Check, Finding } from "../finding.ts";
import { missingCards, uplinkCause } from "./cabling.ts";
import { firstFailedSite } from "./votes.ts";

/** Finds the reasons why a node has no tailnet. diagnose.ts hides everything that follows from them. */
export const cutOffChecks: readonly Check[] = [tailscaleDown, noInternet, lostCards];

/** In these states tailscaled has a login, and is trying to reach the control server. */
const CONNECTING = ["NoState", "Starting"];

function tailscaleDown({ members }: InspectedCluster): Finding[] {
  return members.flatMap((node): Finding[] => {
    const problem = inTailnetRange(node.address) ? describeDown(node) : undefined;
    if (!problem) return [];
    const why = `Cluster traffic uses Tailscale, so this node is cut off.${removalNote(node)}`;
    return [{ id: "tailscale-down", level: "broken", members: [node.name], why, ...problem }];
  });
}

/** `tailmox remove` can delete the node's device, after which neither side sees the other. */
function removalNote(node: InspectedNode): string {
  const commands = node.tailnet?.state === "NeedsLogin" ? shutdownCommands(asRemoved(node)) : [];
  if (commands.length === 0) return "";
  return ` If you have removed ${node.name} or failed it over, its guests may be running twice. In that case, first run there: ${commands.join("; ")}`;
}

function describeDown(node: InspectedNode): Pick<Finding, "what" | "fix"> | undefined {
  const { name, tailnet, isTailscaledDown } = node;
  if (isTailscaledDown && !isStarting(node)) {
    return {
      what: `tailscaled is not running on ${name}`,
      fix: `on ${name}: systemctl restart tailscaled; if it stops again: journalctl -u tailscaled -n 30`,
    };
  }
  if (tailnet?.state === "Running") {
    if (lockedOutWarning(tailnet))
      return { what: `tailnet lock keeps ${name} out of the tailnet`, fix: SIGN_HOST };
    if (tailnet.tun || node.addresses?.includes(node.address) !== false) return undefined;
    return {
      what: `Tailscale on ${name} runs without a network interface`,
      fix: `on ${name}, ${ENABLE_TUN}`,
    };
  }
  if (!tailnet || CONNECTING.includes(tailnet.state)) return undefined;
  return {
    what: `Tailscale on ${name} is ${STATES[tailnet.state] ?? tailnet.state}`,
    fix: loginAdvice(node),
  };
}

const STATES: Readonly<Record<string, string>> = {
  Stopped: "stopped",
  NeedsLogin: "logged out",
  NeedsMachineAuth: "waiting for an administrator's approval",
};

/**
 * After a logout, `tailscale up` would use Tailscale's own control server, no tag, and settings that harm a cluster
 * (docs/dev/facts/tailscale.md#logout).
 */
function loginAdvice({ name, tailnet, prefs, login }: InspectedNode): string {
  const tags = tailnet?.self.tags ?? [];
  const tag = tags.includes(DEFAULT_TAG) ? DEFAULT_TAG : (login?.tag ?? tags[0] ?? DEFAULT_TAG);
  const command = `on ${name}: tailmox up${tag === DEFAULT_TAG ? "" : ` --tag ${tag}`}`;
  if (tailnet?.state !== "NeedsLogin") return command;
  // An expired login keeps its settings, and they are more recent than the record.
  const server = prefs?.loginServer || login?.loginServer;
  const own = ownLoginServer(server) ?? "";
  const more = login
    ? ""
    : `, and the ${server ? "--tag" : "--login-server and --tag"} of the first setup, if any`;
  const advice = `${command}${own && ` --login-server ${own}`} (add --auth-key-file FILE to log in with a key${more})`;
  const isHosted = own === "" && Boolean(login ?? server);
  return isHosted ? advice : `${advice}. ${AFTER_HEADSCALE_LOGOUT}`;
}

/**
 * A node that has booted without internet never gets its tailnet address. One that loses the internet later keeps the
 * address, and still reaches the nodes at its own site.
 */
function noInternet(facts: InspectedCluster): Finding[] {
  return facts.members.flatMap((node): Finding[] => {
    const { name } = node;
    if (!lacksInternet(node, facts)) return [];
    const isEarly = isConnecting(node) && isStarting(node);
    // The other nodes report a node that is booting as offline, which says enough.
    if (isEarly && !node.here) return [];
    const wait = isEarly ? "wait a minute, and if nothing changes, " : "";
    // A self-hosted control server fails together with its site.
    const site = isEarly ? undefined : firstFailedSite(facts);
    return [
      {
        id: "no-internet",
        level: "broken",
        members: [name],
        what: isEarly
          ? `${name} has just booted, and has not reached Tailscale's control server yet; it may have no internet connection`
          : `${name} cannot reach Tailscale's control server or any other site, so it probably has no internet connection`,
        why: node.quorum?.quorate
          ? `Nodes at other sites may still be running. ${describeQuorate(node)}`
          : `Nodes at other sites may still be running. Without quorum, /etc/pve is read-only and Proxmox starts no guest. ${describeWait(node)}To start this node's own guests, use tailmox guest.`,
        fix:
          `${wait}check the router, the default route and DNS of ${name}; it reconnects by itself. ` +
          "If its internet connection works, the control server or the other site is down; see tailmox help troubleshooting" +
          (site ? `. Only if you know that the other site has failed: tailmox failover ${site}` : ""),
        ...uplinkCause(node),
      },
    ];
  });
}

function describeWait({ name, conf = "", settings, upMs = Infinity }: InspectedNode): string {
  const waitMs = (settings && internetWaitOf(name, conf, settings)?.waitMs) ?? 0;
  return upMs < waitMs
    ? `The guests of ${name} may stay off until ${timeSpan(waitMs)} after its boot, in case they were failed over. `
    : "";
}

function describeQuorate(node: InspectedNode): string {
  const wait = describeWait(node);
  return wait
    ? `${wait}If they were not, you can start them in Proxmox now.`
    : "This node has quorum without them, so a guest that was failed over from it may run at both sites until they meet.";
}

function isConnecting({ tailnet }: InspectedNode): boolean {
  return tailnet !== undefined && CONNECTING.includes(tailnet.state);
}

function lacksInternet(node: InspectedNode, facts: InspectedCluster): boolean {
  const isOffline = node.tailnet?.self.online === false && reachesNoOtherSite(node, facts);
  return inTailnetRange(node.address) && (isConnecting(node) || isOffline);
}

export function lostCards(facts: InspectedCluster): Finding[] {
  return facts.members.flatMap((node) => missingCards(node, lacksInternet(node, facts)));
}

/**
 * tailscaled takes minutes to notice that it has lost its control server. If this node reaches no other site, the server
 * is therefore tried directly, and the facts are corrected.
 */
export async function withControlServerTried(
  here: Pick<Host, "tryTcp">,
  facts: InspectedCluster,
): Promise<InspectedCluster> {
  const own = facts.members.find((node) => reachesNoOtherSite(node, facts));
  const url = URL.parse(own?.prefs?.loginServer ?? "");
  // Unlike tailscaled's own connection, this one would pass through the exit node, which may be at the failed site.
  if (!own?.tailnet?.self.online || !url || own.prefs?.exitNode) return facts;
  const { kind } = await here.tryTcp(...endpointOf(url), 3_000);
  // A refusal also proves that the network works, but an unreachable router looks the same (docs/dev/facts/hosts.md#network-cards).
  if (kind === "open" || (kind === "refused" && !uplinkCause(own))) return facts;
  const tailnet = { ...own.tailnet, self: { ...own.tailnet.self, online: false } };
  return { ...facts, members: facts.members.map((node) => (node === own ? { ...own, tailnet } : node)) };
}

function reachesNoOtherSite(node: InspectedNode, facts: InspectedCluster): boolean {
  const { here, tailnet, quorum, lanFallback } = node;
  if (!here || tailnet?.state !== "Running") return false;
  const site = inspectedSiteOf(facts, node.name);
  const onLan = (lanFallback?.noted ?? "").split("\n").map((line) => line.split(" ")[0]);
  const isHere = (name: string | undefined) => site !== undefined && name === site;
  const outside = facts.members.filter(
    (other) =>
      other !== node && !isHere(inspectedSiteOf(facts, other.name)) && !onLan.includes(other.address),
  );
  // A QDevice at this site answers without an internet connection.
  const hasQdevice =
    quorum?.devices.get(node.id)?.startsWith("A,V") && !isHere(inspectedSites(facts).qdevice?.site);
  const isLost = ({ id, silent }: InspectedNode) =>
    silent !== undefined && silent !== "shut out" && !quorum?.presentIds.includes(id);
  return outside.length > 0 && outside.every(isLost) && !hasQdevice;
}
