import type { VersionDriver } from "./driver.ts";
import type { FootprintDriver } from "./footprint.ts";
import type { HandoverDriver } from "./handover.ts";
import type { ReplicaDriver } from "./replicas.ts";
import { routedFootprint } from "./route/footprint.ts";
import { routedReplicas } from "./route/replicas.ts";
import { routedUnreplicated } from "./route/unreplicated.ts";
import { routedVersions } from "./route/versions.ts";
import { routedVolumes } from "./route/volumes.ts";
import { thinHandover } from "./thin/handover.ts";
import type { UnreplicatedDriver } from "./unreplicated.ts";
import type { VolumeReader } from "./volume.ts";

export type DiskDriver = VolumeReader & VersionDriver & ReplicaDriver & UnreplicatedDriver & FootprintDriver;

/** The only way from a feature to a driver. Each call names its volumes or guests, by which a second one is chosen here. */
export const driver: DiskDriver & { readonly handover: HandoverDriver } = {
  ...routedVolumes,
  ...routedVersions,
  ...routedReplicas,
  ...routedUnreplicated,
  ...routedFootprint,
  handover: thinHandover,
};
