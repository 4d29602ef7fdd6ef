import type { Section } from "../files/section-file.ts";
import type { Nodes } from "../nodes.ts";

/** Proxmox's storage replication. */
export interface Replication {
  jobs(): Promise<readonly Section[]>;
}

export function openReplication(nodes: Nodes): Replication {
  return { jobs: async () => (await nodes.config()).jobs };
}
