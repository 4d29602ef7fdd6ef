import type { VersionDriver } from "./driver.ts";
import { zfsVersions } from "./zfs/versions.ts";

export type DiskDriver = VersionDriver;

/** The only way from a feature to a driver. Each call names its volumes or guests, by which a second one is chosen here. */
export const driver: DiskDriver = { ...zfsVersions };
