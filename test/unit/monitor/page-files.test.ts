import { expect, test } from "bun:test";
import { PAGE_FILES } from "../../../src/monitor/page-files.ts";

const index = PAGE_FILES.get("/")?.text ?? "";

test("the page loads its own files, by names that change with them, and nothing else", () => {
  const loaded = [...index.matchAll(/(?:src|href)="([^"]+)"/g)].map(([, path = ""]) => path.slice(1));
  expect(loaded.toSorted()).toEqual([...PAGE_FILES.keys()].filter((path) => path !== "/").toSorted());
  for (const path of loaded) {
    expect(path).toMatch(/^\/\w+-\w{8}\.(js|css|svg)$/);
    expect(PAGE_FILES.get(path)?.headers["cache-control"]).toContain("immutable");
  }
});

test("the page needs neither inline scripts nor inline styles", () => {
  expect(index).not.toMatch(/<script(?![^>]*\bsrc=)/);
  expect(index).not.toMatch(/<style|\sstyle=|\son\w+=/);
});

test("all of it is smaller than 130 KB", () => {
  const bytes = [...PAGE_FILES.values()].reduce((sum, { text }) => sum + Buffer.byteLength(text), 0);
  expect(bytes).toBeGreaterThan(5_000);
  expect(bytes).toBeLessThan(130_000);
});
