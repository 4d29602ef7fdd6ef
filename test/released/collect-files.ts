/**
 * Keeps the state files that tailmox writes on the simulator, in the folder of the release that TAILMOX_RECORD names. Of
 * each file it keeps the text with the most fields. It is loaded in front of other tests with `bun test --preload`.
 */

import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { parseJson } from "../../src/host/json.ts";
import { STATE_FILES } from "../../src/state/registry/registry.ts";
import { SimNode } from "../sim/node.ts";
import { shapeOf } from "./compare.ts";
import { asInstalled } from "./moments.ts";
import { RELEASED, samplePath, UNRELEASED } from "./recordings.ts";

const commit = process.env.TAILMOX_RECORD ?? UNRELEASED;
const hasSample = (path: string) =>
  readdirSync(RELEASED).some((other) => other !== UNRELEASED && existsSync(samplePath(other, { path })));
const wanted = new Set(
  STATE_FILES.map(({ path }) => path.replace("VMID", "100")).filter(
    (path) => commit !== UNRELEASED || !hasSample(path),
  ),
);

/** The writes of tailmox arrive through these files. Any other write is a text that a test has made up. */
const BY_TAILMOX = /test\/sim\/(?:transport|programs\/linux)\.ts/;

const { write } = SimNode.prototype;
SimNode.prototype.write = function (path, text) {
  write.call(this, path, text);
  if (text && wanted.has(path) && BY_TAILMOX.test(new Error().stack?.split("\n")[2] ?? "")) keep(path, text);
};

function keep(path: string, text: string): void {
  const sample = samplePath(commit, { path });
  const fields = (one: string) => shapeOf(parseJson(one)).size;
  if (existsSync(sample) && fields(readFileSync(sample, "utf8")) >= fields(text)) return;
  mkdirSync(dirname(sample), { recursive: true });
  writeFileSync(sample, asInstalled(text));
}
