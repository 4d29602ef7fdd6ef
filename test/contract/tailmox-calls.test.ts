import { expect, test } from "bun:test";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";
import { HANDLERS } from "../../lab/pve/api/handlers.ts";
import { findMethod } from "../../lab/pve/api/schema.ts";

/** pvesh's words for the methods of the API. */
const METHODS: Readonly<Record<string, string>> = { create: "POST", set: "PUT", delete: "DELETE" };

const NOT_PLAYED = [
  // The mock lists no backups, so tailmox never makes these calls there. real/failover-backup covers the first.
  "GET /nodes/{node}/vzdump/extractconfig",
  "PUT /nodes/{node}/storage/{storage}/content/{volume}",
  // Only a host with an old kernel makes these, as in real/slow-start.
  "GET /nodes/{node}/apt/repositories",
  "GET /nodes/{node}/subscription",
];

/** Every path that the sources give to `pvesh`, with the names of its variables in braces, and its method before it. */
async function callsInSources(): Promise<[method: string, path: string][]> {
  const calls: [string, string][] = [];
  for await (const file of new Glob("src/**/*.ts").scan(projectDir)) {
    const text = await Bun.file(`${projectDir}/${file}`).text();
    if (!text.includes("pvesh")) continue;
    const found = text.matchAll(
      /(?:"(create|set|delete)",\s*)?["`](\/(?:version|nodes|cluster|storage)\b(?:\$\{[^}]*\}|[^"`\s])*)["`]/g,
    );
    for (const [, verb = "", template = ""] of found) {
      const path = template.replace(/\$\{(?:\w+\.)*(\w+)[^}]*\}/g, "{$1}");
      // A call for either kind of guest is two calls.
      for (const one of new Set(["qemu", "lxc"].map((kind) => path.replace("{kind}", kind))))
        calls.push([METHODS[verb] ?? "GET", one]);
    }
  }
  return calls;
}

test("every call of tailmox by pvesh is in Proxmox's published schema, and played by the mock", async () => {
  const calls = await callsInSources();
  // The search must find them, or this test could not fail.
  for (const path of ["/version", "/nodes/{node}/version", "/nodes/{node}/tasks", "/cluster/resources"])
    expect(calls).toContainEqual(["GET", path]);
  expect(calls).toContainEqual(["PUT", "/cluster/options"]);
  for (const [method, path] of calls) {
    const found = findMethod(method, path);
    expect([path, [...Object.keys(HANDLERS), ...NOT_PLAYED]]).toEqual([
      path,
      expect.arrayContaining([`${method} ${found?.path}`]),
    ]);
  }
});
