/**
 * Keeps a node's access mode among the cluster's settings, and sets it up when the owner changes that setting. It acts
 * once for each change: certificate authorities limit failed requests, and the owner may turn `serve` off by hand.
 */

import { PUBLISHES_HOSTNAME, planRenewalUpdate } from "../../cluster/access/web-interface.ts";
import { recordWebMode } from "../../cluster/access/web-mode.ts";
import type { Part, PartContext, PartStep } from "../../parts/part.ts";
import { WEB_STATE, type WebMode } from "../../state/records/web.ts";
import { NODE_WEB, WEB } from "../../state/settings/keys.ts";
import { forNode, proposeSettings, writeSettings } from "../../state/settings/settings.ts";
import { readConnection } from "../../tailnet/cli/tailnet.ts";
import { assertWebPossible, chooseWeb, readWeb, refused, stepsFor, type WebFacts } from "./web.ts";

export const renewalPart: Part = {
  id: "certificate",
  title: "the renewal of the certificate",
  isLocal: true,
  plan: async ({ cluster, node }) => ({ steps: await planRenewalUpdate(cluster.here, node) }),
};

export const webPart: Part = {
  id: "web",
  title: "the web interface",
  settings: [WEB, NODE_WEB],
  async plan(context) {
    const steps = await planMode(context);
    // A single step only remembers the mode.
    return { steps, isBookkeeping: steps.length === 1 };
  },
  async preview({ cluster, settings }, before) {
    const lines: string[] = [];
    if (settings.peek(WEB) !== before.peek(WEB))
      lines.push("This applies when tailmox up sets up a node. To change an existing node, set web.NODE.");
    for (const node of (await cluster.config()).members.keys()) {
      const [mode, old] = [settings, before].map((one) => one.peek(forNode(NODE_WEB, node)));
      if (mode === old) continue;
      if (old === "serve" || old === "cert")
        lines.push(`What ${old} mode has set up on ${node} stays. To remove it, see tailmox help web.`);
      if (mode !== "serve" && mode !== "cert") continue;
      lines.push(`!! ${node} fetches a certificate; ${PUBLISHES_HOSTNAME}.`);
      if (!(await cluster.isOnline(node))) continue;
      const host = await cluster.node(node);
      await assertWebPossible(host, node, (await readConnection(host))?.status, mode);
    }
    return lines;
  },
};

async function planMode({ cluster, node, settings }: PartContext): Promise<PartStep[]> {
  const { here } = cluster;
  const setting = forNode(NODE_WEB, node);
  const [wanted, local] = [settings.get(setting), await cluster.state(WEB_STATE).read()];
  const remember = (mode: WebMode, store?: typeof writeSettings) => ({
    title: `remember that ${setting.key} is ${mode}`,
    do: async () => {
      await store?.(here, [[setting, mode]]);
      await recordWebMode(here, mode, { isNew: false });
    },
  });
  if (local?.isNew) return [remember(local.mode, writeSettings)];
  if (wanted !== undefined && wanted === local?.mode) return [];
  if (wanted === "none" || wanted === "auto") return [remember(wanted)];
  // A host that comes from another cluster brings its choice along.
  if (wanted === undefined && local?.mode === "none") return [remember("none", proposeSettings)];
  const tailnet = await readConnection(here);
  if (!tailnet) return [];
  const facts = await readWeb(here, node, tailnet);
  if (wanted === undefined) return [remember(installedMode(facts), proposeSettings)];
  const choice = chooseWeb(facts, wanted);
  if (choice.kind === "none") throw refused(wanted, choice);
  if (choice.isSetUp) return [remember(wanted)];
  const page = { name: node, address: tailnet.address, dnsName: tailnet.status.self.dnsName };
  return [remember(wanted), ...stepsFor(wanted, page, { staging: false })];
}

/** `up` sets up "serve" wherever it can, so a node that could have it and does not was told not to. */
function installedMode({ proxyCertificate, port443, certifiable }: WebFacts): WebMode {
  if (proxyCertificate === "tailmox") return "cert";
  if (port443.kind === "web page") return "serve";
  return certifiable ? "none" : "auto";
}
