import { expect, test } from "bun:test";
import { readFile } from "node:fs/promises";
import { basename, dirname, join, normalize } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";

const ENTRIES = ["main.ts", "program.ts", "commands/", "services/", "cli/"];
/** The folders of one line work closely together. Other features use them only through their index.ts. */
const FEATURES = [
  ["setup/"],
  ["settings/"],
  ["upgrade/"],
  ["testbed/"],
  [
    "restore/",
    "failover/",
    "migrate/",
    "directories/",
    "backups/",
    "replication/",
    "start-guests/",
    "guest-network/",
  ],
  ["membership/"],
  ["status/", "monitor/", "health/"],
  ["links/"],
];
const DATA = ["versions/", "placement/", "config-merge/", "storage/", "replica-plan/"];
const CLUSTER = ["parts/", "holds/", "quorum/", "activity/", "cluster/", "space/", "state/"];
const OTHER_PROGRAMS = ["pve/", "storage-tools/", "tailnet/", "host/"];
const BASICS = [
  "errors.ts",
  "error-codes.ts",
  "ages.ts",
  "format.ts",
  "diff.ts",
  "command-spans.ts",
  "ip.ts",
  "version.ts",
];
/** A part of src/ imports only itself and the parts after it (docs/dev/architecture.md#the-folders). */
const ORDER = [...ENTRIES, ...FEATURES.flat(), ...DATA, ...CLUSTER, ...OTHER_PROGRAMS, ...BASICS].map(
  (part) => `src/${part}`,
);

const sources = await importsOfAll("src/**/*.{ts,tsx}");

test("each folder imports only the folders after it", () => {
  expect(edges((file, target) => ORDER.indexOf(partOf(target)) < ORDER.indexOf(partOf(file)))).toEqual([]);
});

test("a feature uses an unrelated feature only through its entry file", () => {
  const groupOf = (path: string) =>
    FEATURES.find((group) => group.some((feature) => path.startsWith(`src/${feature}`)));
  const crosses = (file: string, target: string) =>
    groupOf(file) !== undefined && groupOf(target) !== undefined && groupOf(file) !== groupOf(target);
  expect(edges((file, target) => crosses(file, target) && target !== `${partOf(target)}index.ts`)).toEqual(
    [],
  );
});

test("no command imports another command", () => {
  const isCommand = (path: string) => partOf(path) === "src/commands/";
  // A long command may be split into files such as help.ts and help-synonyms.ts.
  const nameOf = (path: string) => basename(path).split(/[-.]/)[0];
  expect(
    edges((file, target) => isCommand(file) && isCommand(target) && nameOf(file) !== nameOf(target)),
  ).toEqual([]);
});

test("there are no import cycles", async () => {
  expect(cyclesIn(await importsOfAll("{src,scripts,lab,research,bench}/**/*.{ts,tsx}"))).toEqual([]);
});

test("the subfolders of a folder have an order too: none imports one that depends on it", () => {
  expect(cyclesIn(betweenSiblings(sources))).toEqual([]);
});

test("a cycle of subfolders is found although no files form one, and also through a file beside them", () => {
  const imports = { "x/a/1.ts": ["x/b/deep/1.ts"], "x/b/2.ts": ["x/c.ts"], "x/c.ts": ["x/a/2.ts"] };
  expect(cyclesIn(betweenSiblings(new Map(Object.entries(imports))))).toEqual([
    "x/a -> x/b -> x/c.ts -> x/a",
  ]);
});

test("the page on the architecture lists all folders in this order, with entry files that explain them", async () => {
  const page = await readFile(join(projectDir, "docs/dev/architecture.md"), "utf8");
  const rows = [...page.matchAll(/^\|[^|]*\| `([\w-]+\/)` \|(.*)/gm)];
  expect(rows.map(([, folder]) => `src/${folder}`)).toEqual(ORDER.filter((part) => part.endsWith("/")));
  const entries = rows.flatMap(([, folder, text = ""]) => {
    const named = [...text.matchAll(/\(`(\S+\.ts)`\)/g)].map(([, file]) => file);
    // A command is explained by its help.
    const files = named.length > 0 || folder === "commands/" ? named : ["index.ts"];
    return files.map((file) => `src/${folder}${file}`);
  });
  for (const file of entries) expect(await readFile(join(projectDir, file), "utf8"), file).toStartWith("/*");
});

test("the comment at the top of up.ts has all its phases, in order", async () => {
  const list = await readFile(join(projectDir, "src/membership/up/up.ts"), "utf8");
  const way = [...list.matchAll(/^ \* \d+\. (\S+\.ts)/gm)].map(([, file]) => file);
  const body = list.slice(list.indexOf("async function runPhases"));
  // Files of which it takes only types are no phases.
  const phases = [...list.matchAll(/^import \{([^}]+)\} from "\.\/(.+)";/gm)].map(([, names = "", file]) => ({
    file,
    calledAt: body.search(new RegExp(`\\b(${names.match(/\w+/g)?.join("|")})\\(`)),
  }));
  expect(way).toEqual(phases.sort((a, b) => a.calledAt - b.calledAt).map(({ file }) => file));
});

test("the mock of Proxmox imports nothing from tailmox except how to run a program", async () => {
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

function edges(isWrong: (file: string, target: string) => boolean): string[] {
  return [...sources].flatMap(([file, targets]) =>
    targets
      .filter((target) => target.startsWith("src/") && isWrong(file, target))
      .map((target) => `${file} -> ${target}`),
  );
}

/** Turns each import into one between the two entries of the folder in which the two paths part. */
function betweenSiblings(imports: ReadonlyMap<string, string[]>): Map<string, string[]> {
  const siblings = new Map<string, string[]>();
  for (const [file, targets] of imports) {
    for (const target of targets) {
      const depth = file.split("/").findIndex((name, index) => name !== target.split("/")[index]) + 1;
      const entryOf = (path: string) => path.split("/", depth).join("/");
      siblings.set(entryOf(file), [...new Set(siblings.get(entryOf(file))).add(entryOf(target))]);
    }
  }
  return siblings;
}

function cyclesIn(imports: ReadonlyMap<string, string[]>): string[] {
  const done = new Set<string>();
  const cycles: string[] = [];
  const visit = (file: string, way: readonly string[]) => {
    if (way.includes(file)) cycles.push([...way.slice(way.indexOf(file)), file].join(" -> "));
    if (way.includes(file) || done.has(file)) return;
    for (const target of imports.get(file) ?? []) visit(target, [...way, file]);
    done.add(file);
  };
  for (const file of imports.keys()) visit(file, []);
  return cycles;
}

function partOf(path: string): string {
  const part = ORDER.find((one) => path.startsWith(one));
  if (part === undefined) throw new Error(`${path} belongs to no layer: add it to ORDER`);
  return part;
}

/** The project's files that each file imports, as paths from the project's root. */
async function importsOfAll(pattern: string): Promise<Map<string, string[]>> {
  const files = [...new Glob(pattern).scanSync(projectDir)].sort();
  return new Map(await Promise.all(files.map(async (file) => [file, await importsOf(file)] as const)));
}

async function importsOf(file: string): Promise<string[]> {
  const text = await readFile(join(projectDir, file), "utf8");
  return [...text.matchAll(/(?:from|import)\s*\(?\s*"(\.[^"]+)"/g)].map(([, path]) =>
    normalize(join(dirname(file), path ?? "")),
  );
}
