/** What the network service has done to this node's kernel and cannot read back from it. Both end with a reboot. */

import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";

const kernelJson = z.object({
  /** The fingerprint of the layout and the rules. It is missing while they are being applied. */
  applied: z.string().optional(),
  /** It is set from before tailmox turns IPv4 forwarding on, until no guest needs it. */
  forwarding: z
    .object({
      /** The devices that forwarded before. */
      devices: z.array(z.string().regex(/^[\w.-]+$/)),
      /** The host ignored ICMP redirects before. */
      refusesRedirects: z.boolean().optional(),
      /** The guests that it has served. Their routes on the tailnet are not the user's. */
      addresses: z.array(z.string()),
      /** The user has come to need it too, so it is neither restricted nor turned off. */
      isShared: z.boolean(),
    })
    .optional(),
});
export type KernelRecord = z.output<typeof kernelJson>;

const PATH = "/run/tailmox-network/kernel.json";

export const KERNEL_STATE: StateFile<KernelRecord> = {
  path: PATH,
  schema: kernelJson,
  records: "whether tailmox has turned IPv4 forwarding on",
  fix: `run rm ${PATH}; unless this node is meant to be a router, also run sysctl net.ipv4.ip_forward=0`,
};
