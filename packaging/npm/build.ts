import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { buildForSeat, dist, readSources } from "../../scripts/build.ts";
import { copyright } from "../copyright.ts";

/** What the npm package holds (`files` in package.json); prepare.mjs starts this. */
const into = join(dist, "npm");
await buildForSeat(await readSources(), into);
await writeFile(join(into, "copyright"), await copyright());
