import { expect, test } from "bun:test";
import { readFile } from "node:fs/promises";
import { dirname, join, normalize } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";

/**
 * The rooms of src/ in the order in which imports run: each reaches into its own folder and into the rows below, never
 * up. Rooms of one row do not know of each other.
 */
const ROOMS: readonly (readonly string[])[] = [
  ["src/main.ts"],
  ["src/program.ts"],
  ["src/commands/"],
  ["src/cli/"],
  ["src/lan/", "src/upgrade/"],
  ["src/takeover/"],
  ["src/copies/"],
  ["src/up/", "src/members/", "src/seat/", "src/testbed/"],
  // What runs in a browser takes types alone.
  ["src/monitor/page/"],
  ["src/monitor/"],
  ["src/health/"],
  ["src/check/", "src/steps/"],
  ["src/bandwidth/"],
  ["src/latency/", "src/tune/"],
  ["src/peers/", "src/guard/", "src/control/"],
  ["src/proxmox/", "src/tailscale/"],
  ["src/merge/"],
  ["src/ui.ts"],
  ["src/host/"],
  ["src/forecast/"],
  ["src/cluster/", "src/policy/"],
  ["src/errors.ts", "src/format.ts", "src/ip.ts", "src/version.ts"],
];

test("imports run downwards, from room to room", async () => {
  const crossed: string[] = [];
  for (const [file, targets] of await importsOfAll("src/**/*.{ts,tsx}")) {
    for (const target of targets) {
      const isOwnRoom = dirname(file) === dirname(target) && dirname(file) !== "src";
      if (!isOwnRoom && row(target) <= row(file)) crossed.push(`${file} -> ${target}`);
    }
  }
  expect(crossed).toEqual([]);
});

test("no file imports itself by way of others", async () => {
  const imports = await importsOfAll("src/**/*.{ts,tsx}");
  const done = new Set<string>();
  const circles: string[] = [];
  const visit = (file: string, way: readonly string[]) => {
    if (way.includes(file)) circles.push([...way.slice(way.indexOf(file)), file].join(" -> "));
    if (way.includes(file) || done.has(file)) return;
    for (const target of imports.get(file) ?? []) visit(target, [...way, file]);
    done.add(file);
  };
  for (const file of imports.keys()) visit(file, []);
  expect(circles).toEqual([]);
});

test("the way through up that newcomers are given has all its phases, in their order", async () => {
  const read = (path: string) => readFile(join(projectDir, path), "utf8");
  const way = [...(await read("docs/contributing.md")).matchAll(/^\d+\. `(src\/\S+)`/gm)].map(
    ([, file]) => file,
  );
  const list = await read("src/membership/up/up.ts");
  const body = list.slice(list.indexOf("async function goThrough"));
  // Files of which it takes only types are no phases.
  const phases = [...list.matchAll(/^import \{([^}]+)\} from "\.\/(.+)";/gm)].map(([, names = "", file]) => ({
    file: `src/up/${file}`,
    calledAt: body.search(new RegExp(`\\b(${names.match(/\w+/g)?.join("|")})\\(`)),
  }));
  expect(way.filter((file) => file?.startsWith("src/up/"))).toEqual([
    "src/membership/up/up.ts",
    ...phases.sort((a, b) => a.calledAt - b.calledAt).map(({ file }) => file),
  ]);
});

test("the stand-in for Proxmox takes nothing of tailmox but how to run a program", async () => {
  const crossed: string[] = [];
  for (const [file, targets] of await importsOfAll("lab/pve/**/*.ts")) {
    const own = targets.filter((target) => target.startsWith("src/"));
    crossed.push(
      ...own
        .filter((target) => target !== "src/host/run.ts" && target !== "src/errors.ts")
        .map((target) => `${file} -> ${target}`),
    );
  }
  expect(crossed).toEqual([]);
});

/** Throws for a file that is in no room. */
function row(path: string): number {
  const found = ROOMS.findIndex((rooms) => rooms.some((room) => path.startsWith(room)));
  if (found === -1) throw new Error(`${path} is in no room: add it to ROOMS`);
  return found;
}

/** What each file imports of src/, as paths from the project's root. */
async function importsOfAll(pattern: string): Promise<Map<string, string[]>> {
  const files = [...new Glob(pattern).scanSync(projectDir)].sort();
  return new Map(await Promise.all(files.map(async (file) => [file, await importsOf(file)] as const)));
}

async function importsOf(file: string): Promise<string[]> {
  const text = await readFile(join(projectDir, file), "utf8");
  return [...text.matchAll(/(?:from|import)\s*\(?\s*"(\.[^"]+)"/g)]
    .map(([, path]) => normalize(join(dirname(file), path ?? "")))
    .filter((path) => path.startsWith("src/"));
}
