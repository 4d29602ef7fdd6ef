import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { projectDir } from "../../lab/paths.ts";
import { messageOf } from "../../src/errors.ts";
import { bootStory } from "./story.ts";
import { changesLab, followPage, pagesInOrder } from "./walk.ts";

/** `npm run docs:output -- --rootfs DIR`: follows the manual on the real programs, and writes the output into its pages. */
const { values } = parseArgs({ options: { rootfs: { type: "string", multiple: true } } });
if (!values.rootfs)
  throw new Error("the manual is recorded on the real Proxmox programs: add -- --rootfs DIR");
const hosts = await bootStory("docs-output", values.rootfs);
const failures: string[] = [];
try {
  for (const page of pagesInOrder()) {
    try {
      await writeFile(join(projectDir, page), await followPage(hosts, page));
    } catch (error) {
      failures.push(`${page} was not refreshed: ${messageOf(error)}`);
      if (changesLab(page)) break;
    }
  }
} finally {
  await hosts.lab.close();
}
console.log(`\n${failures.join("\n") || "Every console block has been refreshed."}`);
process.exitCode = failures.length > 0 ? 1 : 0;
