/** NAME.lan keeps a node's LAN address in /etc/hosts. Proxmox does not update that file when the address changes. */

import { isIPv4 } from "node:net";
import type { Reader } from "../../host/host.ts";
import { type Lan, readAddresses } from "../../host/network.ts";
import type { Step } from "../../host/step.ts";
import { resolveIn, withNewAddress } from "../hosts-file.ts";
import { readOwnLan } from "../own-lan.ts";
import { editHostsFiles, readHosts } from "./hosts-steps.ts";

export interface LanNameChange {
  readonly former: string;
  readonly present: string;
}

/** `addresses` are all that the node has, and `lan` is the one in which it is administered. */
export function lanNameChange(
  node: string,
  hosts: string,
  addresses: readonly string[],
  lan: Lan | undefined,
): LanNameChange | undefined {
  const [former = ""] = resolveIn(hosts, `${node}.lan`);
  return lan && isIPv4(former) && !addresses.includes(former) ? { former, present: lan.address } : undefined;
}

export function lanNameStep(node: string, { former, present }: LanNameChange): Step {
  return {
    name: "LAN address",
    title: `point ${node}.lan to ${present} in /etc/hosts`,
    usually: "usually under 1 s",
    async do(host) {
      await editHostsFiles(host, (text) => withNewAddress(text, node, [former], present));
      return `${node}.lan resolves to ${present}`;
    },
  };
}

export async function planLanName(host: Reader, node: string): Promise<Step[]> {
  const hosts = await readHosts(host);
  if (resolveIn(hosts, `${node}.lan`).length === 0) return [];
  const [devices, lan] = await Promise.all([readAddresses(host), readOwnLan(host, node, hosts)]);
  const addresses = devices.map(({ address }) => address);
  const change = addresses.length > 0 && lanNameChange(node, hosts, addresses, lan);
  return change ? [lanNameStep(node, change)] : [];
}
