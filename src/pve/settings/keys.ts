/** Declares every setting of the cluster. `tailmox config` and the table in docs/settings.md are derived from it. */

import { z } from "zod";
import type { Setting } from "./settings.ts";

export const onOrOff = z.enum(["on", "off"], "expected on or off").transform((text) => text === "on");

export const SITE: Setting<string> = {
  key: "site.NODE",
  meaning: "The name of the node's site. Nodes at one site lose power or internet together.",
  byDefault: "detected",
  schema: z
    .string()
    .regex(/^[a-z][a-z0-9-]{0,30}$/i, "expected up to 31 letters, digits and hyphens, starting with a letter")
    .toLowerCase(),
};

export const QDEVICE_SITE: Setting<string> = {
  key: "qdevice-site",
  meaning: "The site of the QDevice host: that of a node, or any other name if no node is there.",
  byDefault: "detected",
  schema: SITE.schema,
};

/** In the order in which they are listed. */
export const SETTINGS: readonly Setting[] = [SITE, QDEVICE_SITE];
