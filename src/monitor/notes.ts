/** Links the dashboards in the notes of Proxmox's datacenter. Only a command creates the block, and each node keeps its line current. */

import type { Host } from "../host/host.ts";
import type { Step } from "../host/step.ts";
import type { Part } from "../parts/part.ts";
import { DATACENTER_CFG } from "../pve/datacenter.ts";
import { editPveFile } from "../pve/files/write.ts";
import { dashboardNote, dashboardNotes, withDashboardNotes } from "../pve/notes.ts";
import { MONITOR, NODE_MONITOR } from "../state/settings/keys.ts";
import { type Dashboard, isInstalled, pageOf, readDnsName } from "./install.ts";
import { readOptions } from "./installed.ts";
import { addressOf } from "./part.ts";

export function addNotes(dashboard: Dashboard): Step {
  const { node } = dashboard;
  const title = "link the dashboard in the notes of Proxmox's datacenter";
  return {
    name: "notes",
    title,
    isSupporting: true,
    usually: "usually 1 s",
    check: async (host) => dashboardNotes(await host.text(DATACENTER_CFG)) !== undefined,
    async do(host) {
      const own = new Map([[node, dashboardNote(node, pageOf(dashboard))]]);
      const add = (text = "") => (dashboardNotes(text) ? text : withDashboardNotes(text, own));
      await editPveFile(host, DATACENTER_CFG, title, add, "tailmox monitor off");
      return "see Datacenter > Notes";
    },
  };
}

export const notesPart: Part = {
  id: "dashboard-notes",
  title: "the links in the datacenter's notes",
  settings: [MONITOR, NODE_MONITOR],
  async plan({ cluster, node }) {
    const { here } = cluster;
    const present = dashboardNotes(await here.text(DATACENTER_CFG));
    if (!present) return { steps: [] };
    const [{ members }, own] = await Promise.all([cluster.config(), ownNote(here, node, present.get(node))]);
    const wanted = (notes: ReadonlyMap<string, string>) =>
      new Map(
        [...notes].filter(([name]) => name !== node && members.has(name)).concat(own ? [[node, own]] : []),
      );
    if (Bun.deepEquals(wanted(present), present)) return { steps: [] };
    const title = "update the links in the datacenter's notes";
    const update = (text: string | undefined) => {
      const notes = dashboardNotes(text);
      return text && notes ? withDashboardNotes(text, wanted(notes)) : text;
    };
    return {
      steps: [{ title, do: (host) => editPveFile(host, DATACENTER_CFG, title, update) }],
      isBookkeeping: true,
    };
  },
};

async function ownNote(here: Host, node: string, present: string | undefined): Promise<string | undefined> {
  if (!(await isInstalled(here))) return undefined;
  const { hasHttps } = await readOptions(here);
  const dnsName = hasHttps ? await readDnsName(here) : undefined;
  // The name is unknown while tailscaled is down.
  if (hasHttps && dnsName === undefined) return present;
  return dashboardNote(node, pageOf({ node, address: await addressOf(here, node), dnsName }));
}
