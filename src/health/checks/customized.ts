import { readLoginProblems } from "../../cluster/access/root-login.ts";
import type { Inspection } from "../../cluster/inspection/inspect.ts";
import { HOSTS_TEMPLATE, readHostsManager } from "../../host/cloud-init.ts";
import type { Reader } from "../../host/host.ts";
import { inTailnetRange } from "../../ip.ts";
import type { Finding } from "../finding.ts";
import { ifInTime } from "../finding.ts";

/** Checks sshd, root's shell and configuration management on the nodes in `shells`. Only `doctor` does this. */
export async function readCustomizationFindings(
  { facts: { members }, shells }: Inspection,
  withinMs: number,
): Promise<Finding[]> {
  const found = members.flatMap(({ name, address }) => {
    const shell = shells.get(name);
    // On a LAN, the nodes may log in at other addresses than corosync's.
    if (!shell || !inTailnetRange(address)) return [];
    const sources = members.flatMap((other) => (other.name === name ? [] : other.address));
    return [
      readLoginProblems(shell, { name, address, sources }, withinMs),
      // A node whose files cannot be read has the finding "state-unchecked".
      ifInTime(cloudInit(shell, name, address), withinMs),
    ];
  });
  return (await Promise.all(found)).flat();
}

async function cloudInit(reader: Reader, name: string, address: string): Promise<Finding[]> {
  const manager = await readHostsManager(reader);
  if (manager.kind === "nobody") return [];
  if (manager.kind === "template" && manager.text.split(/[ \t\n]/).includes(address)) return [];
  const { message, fix } =
    manager.kind === "template"
      ? { message: `${HOSTS_TEMPLATE} lacks ${address}`, fix: "run tailmox up" }
      : manager;
  return [
    {
      id: "cloud-init",
      level: "danger",
      members: [name],
      what: `cloud-init will rewrite /etc/hosts on ${name} at the next boot: ${message}`,
      why: "The node's name will then no longer resolve to its tailnet address, at which the other sites reach it.",
      fix: `on ${name}, ${fix}`,
    },
  ];
}
