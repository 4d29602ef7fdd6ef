import {
  cleanTemplate,
  hasTemplateLines,
  planRestoredHosts,
  restoreHostsFile,
} from "../../cluster/access/hosts-steps.ts";
import { hasLanFallback, removeLanFallback } from "../../cluster/access/lan-fallback.ts";
import { planLanRuleRemoval } from "../../cluster/access/lan-rule.ts";
import {
  askPort443,
  hasRenewal,
  removeCertificate,
  stopRenewing,
  stopServing,
  unsetCertificate,
} from "../../cluster/access/web-interface.ts";
import { resolveIn } from "../../cluster/hosts-file.ts";
import { readMembership } from "../../cluster/membership.ts";
import { throwAll, UserError } from "../../errors.ts";
import { counted } from "../../format.ts";
import { hasHoldService, removeHoldService } from "../../holds/install.ts";
import type { Host } from "../../host/host.ts";
import { uninstallCommand } from "../../host/program.ts";
import { applySteps, type Step } from "../../host/step.ts";
import { agreed, type Consent } from "../../host/ui.ts";
import { unshape } from "../../links/index.ts";
import { switchOff } from "../../monitor/index.ts";
import { hasTimer, installTimer, removeTimer } from "../../parts/timer.ts";
import { type LocalNode, readLocalNode } from "../../pve/node.ts";
import { publishAddress } from "../../pve/publish-address.ts";
import { CERTIFICATE, readProxyCertificate } from "../../pve/web-certificate.ts";
import { SHAPER } from "../../state/records/bandwidth.ts";
import { readLanRecord, readLanState } from "../../state/records/lan-move.ts";
import { LOGIN_STATE } from "../../state/records/login.ts";
import { WEB_STATE } from "../../state/records/web.ts";
import { planLocalStateUndo, planStateUndo } from "../../state/registry/clean-up.ts";
import { assertNoThinJobs, planWatchRemoval } from "../../storage/thin/service/removal.ts";
import { LIST_PATH, sourcesList } from "../../tailnet/cli/login.ts";
import { readTailnet, type TailnetFacts } from "../../tailnet/cli/tailnet.ts";
import { planServiceRemoval } from "../guest-network.ts";
import { renameObstacles } from "../rename/obstacles.ts";
import { planRename } from "../rename/rename.ts";
import { planInterruptedRename } from "../rename/unfinished.ts";
import { planStartUnitRemoval } from "../shared-steps.ts";
import { hasDropIn, removeDropIn } from "../steps/corosync-drop-in.ts";
import { askOwnServices, withdrawService } from "../steps/offer-service.ts";
import { removePackage } from "../steps/tailscale.ts";
import { planTailnetRuleRemoval } from "./firewall.ts";
import { isTailnetSession, sessionsThroughTunnel } from "./tailscale-settings.ts";
import type { Risk, UpUi } from "./types.ts";

interface UndoOptions extends Consent {
  /** Also logs out of Tailscale and removes it. */
  readonly tailscale: boolean;
  /** The name that the host gets back. */
  readonly rename?: string | undefined;
  readonly acceptRisks: readonly Risk[];
}

/** The `result` of `tailmox undo --json`. */
export interface UndoResult {
  readonly node: string;
  readonly outcome: "nothing to do" | "undone" | "dry run";
  readonly steps: readonly string[];
  /** The command that removes tailmox itself afterwards. */
  readonly uninstall: string | null;
}

/**
 * Reverts tailmox's changes to a host that is standalone or in a LAN cluster. Throws E_UNDO_MEMBER on any other node.
 */
export async function undo(host: Host, options: UndoOptions, ui: UpUi): Promise<UndoResult> {
  const { progress } = ui;
  const begun = await planInterruptedRename(host);
  if (begun && (await agreed({ ...begun, command: "undo" }, options, ui)))
    await applySteps(host, begun.steps, progress);
  const phase = progress.phase("Host", "looking for changes made by tailmox");
  const node = await readLocalNode(host);
  const membership = await readMembership(host);
  if (membership.kind === "member" && (await readLanState(host, node.name)) !== "on lan") {
    throw stillInCluster(node.name, membership.cluster.name, (await readLanRecord(host)) !== undefined);
  }
  const where = membership.kind === "member" ? "in a LAN cluster" : "not in a cluster";
  const records = await planStateUndo(host, { isInCluster: membership.kind === "member" });
  const network = await planServiceRemoval(host, node.name, membership.kind !== "member");
  const thin = await planWatchRemoval(host, node.name);
  if (thin.steps.length > 0 && membership.kind === "member") await assertNoThinJobs(host, node.name);
  const tailnet = await readTailnet(host);
  const steps = await planUndo(
    host,
    node,
    tailnet,
    [...network.reconnect, ...network.steps, ...thin.steps, ...records.steps],
    options,
  );
  const rename = { from: node.name, to: options.rename ?? node.name };
  if (rename.to !== rename.from) {
    throwAll(await renameObstacles(host, rename, (await planRestoredHosts(host, node.name))?.text));
    steps.push(...(await planRename(host, rename)));
  }
  phase.ok(`${node.name}, ${where}; ${counted(steps.length, "change")} to revert`);
  const about = { node: node.name, uninstall: await uninstallCommand(host) };
  const titles = steps.map(({ title }) => title);
  if (steps.length === 0) {
    for (const warning of records.warnings) progress.note(warning);
    return { ...about, outcome: "nothing to do", steps: [] };
  }
  const plan = {
    command: "undo",
    title: `Plan for ${node.name}`,
    steps,
    losses: [...network.warnings, ...thin.warnings, ...records.warnings],
  };
  if (!(await agreed(plan, options, ui))) return { ...about, outcome: "dry run", steps: titles };
  await applySteps(host, steps, progress);
  return { ...about, node: rename.to, outcome: "undone", steps: titles };
}

/**
 * `recordSteps` remove the network service, and the files in /etc/pve that the registry marks with `undo: "delete"`
 * (src/state/registry/registry.ts). Every other entry with `undo: "step"` needs a step here, which simulated-undo.test.ts checks.
 */
async function planUndo(
  host: Host,
  node: LocalNode,
  tailnet: TailnetFacts,
  recordSteps: readonly Step[],
  options: UndoOptions,
): Promise<Step[]> {
  const hosts = await planRestoredHosts(host, node.name);
  const monitor = switchOff({ forget: true });
  const hasOrder = await hasDropIn(host);
  const address = hosts?.address ?? resolveIn((await host.text("/etc/hosts")) ?? "", node.name)[0];
  const publish = address && publishAddress({ node: node.name, address, renewCertificate: true });
  // The drop-in is removed last. If only it remains, an undo was interrupted, possibly before Proxmox advertised the
  // old address again.
  const wasInterrupted = !hosts && hasOrder && publish && !(await publish.check?.(host));
  return [
    // The timer would install things again after an interrupted undo.
    ...((await hasTimer(host)) ? [TIMER] : []),
    // This comes next, because it refuses while a ZFS hold is still needed.
    ...((await hasHoldService(host)) ? [PROTECTION] : []),
    ...((await monitor.check?.(host)) ? [] : [monitor]),
    ...(await planStartUnitRemoval(host)),
    ...((await host.text(SHAPER)) === undefined ? [] : [BANDWIDTH]),
    ...recordSteps,
    ...(await planLocalStateUndo(host)),
    ...(await undoWeb(host, node.name, tailnet)),
    ...(await planTailnetRuleRemoval(host, node.name, tailnet, options.acceptRisks.includes("lose-ssh"))),
    ...(hosts ? [restoreHostsFile(node.name, hosts)] : []),
    ...((await hasTemplateLines(host)) ? [TEMPLATE] : []),
    ...(publish && (hosts || wasInterrupted) ? [publish] : []),
    ...(await planLanRuleRemoval(host, node.name)),
    ...((await hasLanFallback(host)) ? [LAN_FALLBACK] : []),
    ...(hasOrder ? [DROP_IN] : []),
    ...((await host.text(LOGIN_STATE.path)) === undefined ? [] : [LOGIN_RECORD]),
    ...(await undoTailscale(host, node, tailnet, options)),
  ];
}

/** Makes a step that reverts one change. It is planned only if that change is present, so it needs no check. */
function revertStep(
  revert: (host: Host) => Promise<void>,
  description: Pick<Step, "name" | "title" | "why"> & Partial<Pick<Step, "usually">>,
): Step {
  return {
    usually: "usually 1 s",
    ...description,
    do: async (host) => {
      await revert(host);
      return "done";
    },
  };
}

/** Without its repository Tailscale would get no updates, so both are removed together. */
async function undoTailscale(
  host: Host,
  { codename }: LocalNode,
  tailnet: TailnetFacts,
  options: UndoOptions,
): Promise<Step[]> {
  if (tailnet.kind === "not installed") {
    const ours = (await host.text(LIST_PATH)) === sourcesList(codename);
    return ours ? [REPOSITORY] : [];
  }
  if (!options.tailscale) return [];
  const address = tailnet.kind === "answers" ? (tailnet.status.self.address ?? "") : "";
  const isCutOff = async () =>
    (await isTailnetSession(host, address)) || (await sessionsThroughTunnel(host)).length > 0;
  if (!options.acceptRisks.includes("lose-ssh") && (await isCutOff())) throw losesSsh();
  return [TAILSCALE];
}

async function removeTailscale(host: Host): Promise<void> {
  await host.change({ what: "log out of the tailnet", undo: "tailmox up" }, async (writer) => {
    await writer.run(["tailscale", "logout"], { timeoutMs: 30_000 });
  });
  await removePackage(host);
}

function removing(path: string) {
  return (host: Host) =>
    host.change({ what: `remove ${path}`, undo: "tailmox up" }, (writer) => writer.remove(path));
}

/** A protection that has to stay keeps the timer that maintains it. */
async function removeProtectionOrKeepTimer(host: Host): Promise<void> {
  try {
    await removeHoldService(host);
  } catch (error) {
    await installTimer(host);
    throw error;
  }
}

const TIMER = revertStep(removeTimer, {
  name: "settings timer",
  title: "remove the timer that applies the cluster's settings",
});
const PROTECTION = revertStep(removeProtectionOrKeepTimer, {
  name: "data protection",
  title: "remove the service that protects unreplicated data, and release its ZFS holds",
  usually: "usually 2 s",
});
const DROP_IN = revertStep(removeDropIn, {
  name: "corosync drop-in",
  title: "remove the systemd drop-in that starts corosync after tailscaled",
});
const LAN_FALLBACK = revertStep(removeLanFallback, {
  name: "LAN fallback",
  title: "remove the service that lets corosync use the LAN while the tailnet is down",
});
const BANDWIDTH = revertStep(unshape, {
  name: "bandwidth",
  title: "remove the traffic shaping that tailmox bandwidth set up",
});
const TEMPLATE = revertStep(cleanTemplate, {
  name: "cloud-init",
  title: "remove tailmox's entries from the cloud-init template for /etc/hosts",
  usually: "usually under 1 s",
});
const LOGIN_RECORD = revertStep(removing(LOGIN_STATE.path), {
  name: "login record",
  title: `delete ${LOGIN_STATE.path}`,
  usually: "usually under 1 s",
});
const REPOSITORY = revertStep(removing(LIST_PATH), {
  name: "repository",
  title: `remove Tailscale's apt repository (${LIST_PATH})`,
  usually: "usually under 1 s",
});
const TAILSCALE = revertStep(removeTailscale, {
  name: "Tailscale",
  title: "log out of the tailnet, and remove Tailscale and its apt repository",
  why: "this host permanently loses its tailnet address; the device stays in the admin console until you delete it",
  usually: "usually 5-10 s",
});

function stillInCluster(node: string, cluster: string, wasMoved: boolean): UserError {
  return new UserError("E_UNDO_MEMBER", `${node} is still in the cluster "${cluster}"`, {
    likely: "tailmox undo cannot run on a node whose cluster uses the tailnet",
    fix: `on this node, run tailmox leave${wasMoved ? " (or tailmox up --to-lan, to move the whole cluster back to its LAN)" : ""}, then tailmox undo`,
  });
}

function losesSsh(): UserError {
  return new UserError(
    "E_NOT_AGREED",
    "removing Tailscale would disconnect a session that uses the tailnet",
    {
      likely:
        "someone is connected to SSH or the web interface from a tailnet device, or from a network behind one",
      fix: "log in over the LAN or at the console; or accept this risk: tailmox undo --tailscale --accept-risk lose-ssh",
    },
  );
}

/** Returns the steps that remove the access to the web interface that tailmox set up. */
async function undoWeb(host: Host, node: string, tailnet: TailnetFacts): Promise<Step[]> {
  const self = tailnet.kind === "answers" ? tailnet.status.self : undefined;
  const dnsName = self?.dnsName ?? "";
  const serves = self !== undefined && (await askPort443(host, dnsName))?.kind === "web page";
  const isSet = (await readProxyCertificate(host, node)) === "tailmox";
  const files = [CERTIFICATE.cert, CERTIFICATE.key, CERTIFICATE.set].map((path) => host.text(path));
  const hasFiles = (await Promise.all(files)).some((text) => text !== undefined);
  const offered = self === undefined ? [] : await askOwnServices(host, dnsName);
  return [
    ...offered.map(withdrawal),
    ...(serves ? [SERVE] : []),
    ...((await hasRenewal(host)) ? [RENEWAL] : []),
    ...(isSet ? [revertStep((own) => unsetCertificate(own, node), PROXY_CERTIFICATE)] : []),
    ...(hasFiles ? [CERTIFICATE_FILES] : []),
    ...((await host.text(WEB_STATE.path)) === undefined ? [] : [WEB_MODE]),
  ];
}

const WEB_MODE = revertStep(removing(WEB_STATE.path), {
  name: "web mode",
  title: "forget the mode of --web",
  usually: "usually under 1 s",
});
const SERVE = revertStep(stopServing, {
  name: "web interface",
  title: "stop serving the web interface on port 443 of the tailnet (tailscale serve --https=443 off)",
});
const withdrawal = (service: string) =>
  revertStep((host) => withdrawService(host, service), {
    name: "Service",
    title: `stop serving ${service} (tailscale serve clear ${service})`,
  });
const RENEWAL = revertStep(stopRenewing, {
  name: "renewal",
  title: "remove the timer that renews the certificate",
});
const PROXY_CERTIFICATE = {
  name: "certificate",
  title:
    "switch back to the default Proxmox certificate, and delete the Tailscale certificate (pvenode cert delete)",
  usually: "usually 2 s",
};
const CERTIFICATE_FILES = revertStep(removeCertificate, {
  name: "certificate files",
  title: "remove the Tailscale certificate and key from /var/lib/tailmox",
  usually: "usually under 1 s",
});
