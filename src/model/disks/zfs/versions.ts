import { datasetIn } from "../../../pve/guests/storage.ts";
import type { VersionDriver } from "../driver.ts";

export const zfsVersions: VersionDriver = { volumeIn: datasetIn };
