import { expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { dirname, join, normalize } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";

const PAGES = ["README.md", ...new Glob("docs/**/*.md").scanSync(projectDir)];

test("every page and heading of docs/ that the code cites or points to is there", async () => {
  const broken: string[] = [];
  for await (const file of new Glob("{src,lab,test,bench,research}/**/*.{ts,go}").scan(projectDir)) {
    const text = await readFile(join(projectDir, file), "utf8");
    for (const [target] of text.matchAll(/\bdocs\/[\w/-]+\.(?:md|json)(?:#[\w-]+)?/g)) {
      if (!(await exists(target))) broken.push(`${file}: ${target}`);
    }
  }
  expect(broken).toEqual([]);
});

test("every source file that a comment or a page names is there", async () => {
  const files = [...new Glob("{src,lab,test,bench,research,scripts}/**/*.{ts,tsx}").scanSync(projectDir)];
  // A name may leave out the folders that its context implies.
  const known = new Set(
    files.flatMap((file) => file.split("/").map((_, at, all) => all.slice(at).join("/"))),
  );
  const broken: string[] = [];
  for (const file of [...PAGES, ...files]) {
    const text = await readFile(join(projectDir, file), "utf8");
    const prose = file.endsWith(".md") ? text : (text.match(/^\s*(?:\/\/|\/?\*).*/gm) ?? []).join("\n");
    for (const [name] of prose.matchAll(/(?<=[\s(`])(?:\.\.?\/)*[a-z][\w/-]*(?:\.test)?\.tsx?\b(?!\.net)/g)) {
      const isThere = known.has(normalize(name)) || known.has(join(dirname(file), name));
      if (!isThere) broken.push(`${file}: ${name}`);
    }
  }
  expect(broken).toEqual([]);
});

test("every link from one page of the documents to another leads to a page and a heading", async () => {
  const broken: string[] = [];
  for (const file of PAGES) {
    for (const [, link = ""] of (await proseOf(file)).matchAll(/\]\(([^)\s]+)\)/g)) {
      if (/^[a-z]+:/.test(link)) continue;
      const target = link.startsWith("#") ? `${file}${link}` : normalize(join(dirname(file), link));
      if (!(await exists(target))) broken.push(`${file}: ${link}`);
    }
  }
  expect(broken).toEqual([]);
});

test("every table of the documents has a delimiter row, and rows of equal length", async () => {
  const broken: string[] = [];
  for (const file of PAGES) {
    for (const [table] of (await proseOf(file)).matchAll(/(?:^\|.*\n)+/gm)) {
      const rows = table.trimEnd().split("\n");
      const lengths = new Set(rows.map((row) => row.split(/(?<!\\)\|/).length));
      if (!/^[|:\s-]+$/.test(rows[1] ?? "") || lengths.size > 1) broken.push(`${file}: ${rows[0]}`);
    }
  }
  expect(broken).toEqual([]);
});

/** What stands in a block of code is neither a link nor a table. */
async function proseOf(file: string): Promise<string> {
  return (await readFile(join(projectDir, file), "utf8")).replace(/^```[\s\S]*?^```/gm, "");
}

async function exists(target: string): Promise<boolean> {
  const [path = "", heading] = target.split("#");
  const whole = join(projectDir, path);
  if (!existsSync(whole) || heading === undefined) return existsSync(whole);
  const text = await readFile(whole, "utf8");
  return [...text.matchAll(/^#{1,6} (.+)$/gm)].some(([, title = ""]) => slug(title) === heading);
}

/** As GitHub makes a heading's anchor. */
function slug(title: string): string {
  return title
    .toLowerCase()
    .replace(/[^\w\s-]/g, "")
    .trim()
    .replace(/\s/g, "-");
}
