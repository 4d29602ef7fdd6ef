import { expect, test } from "bun:test";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";

/** Whoever changes what a file offers has to know who takes it: so it offers nothing that nobody takes. */
test("what a file of src/ exports is imported somewhere", async () => {
  const folders = ["src", "scripts", "lab", "test", "bench", "research"].map(
    (folder) => `${folder}/**/*.{ts,tsx}`,
  );
  const files = folders.flatMap((glob) => [...new Glob(glob).scanSync(projectDir)]);
  const texts = await Promise.all(files.map((file) => readFile(join(projectDir, file), "utf8")));
  const imported = new Set(texts.flatMap(importsIn));
  const unused = files.flatMap((file, index) =>
    file.startsWith("src/")
      ? exportsIn(texts[index] ?? "").flatMap((name) => (imported.has(name) ? [] : [`${file}: ${name}`]))
      : [],
  );
  expect(unused).toEqual([]);
});

const EXPORT = /^export (?:async )?(?:function\*?|const|class|interface|type|enum) ([\w$]+)/gm;
const IMPORT = /^(?:import|export) [^;]*?\{([^}]*)\} from /gm;

function exportsIn(text: string): string[] {
  return [...text.matchAll(EXPORT)].flatMap(([, name]) => name ?? []);
}

/** Names alone: which file each comes from would change little. */
function importsIn(text: string): string[] {
  // Also "await import(FILE)", whose names are taken apart in front of it, or follow it.
  const taken = [
    ...text.matchAll(IMPORT),
    ...text.matchAll(/\{([^{}]*)\} = await import\(/g),
    ...text.matchAll(/await import\("[^"]+"\)\)\.(\w+)/g),
  ];
  return taken
    .flatMap(([, names = ""]) => names.split(","))
    .map(
      (name) =>
        name
          .trim()
          .replace(/^type /, "")
          .split(" as ")[0] ?? "",
    );
}
