/** TAILMOX_DIRECTORIES=1-200 plays more seeds. */

import { test } from "bun:test";
import { playDirectories } from "../../sim/histories/directories.ts";
import { seedsFrom } from "../../sim/histories/search.ts";

const [first = 1, last = first] = (process.env.TAILMOX_DIRECTORIES ?? "1-4").split("-").map(Number);

test.each(seedsFrom(first, last))("random history %d loses no file", (seed) => playDirectories(seed));
