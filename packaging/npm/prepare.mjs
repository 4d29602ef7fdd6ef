// `prepare` in package.json, which npm runs in two cases. Where it packs this folder (`npm pack`, or a clone of it for
// `npm install git+URL`) the executables are built. After `npm ci` in a checkout there is nothing to do.
import { spawnSync } from "node:child_process";
import { existsSync, lstatSync, mkdirSync, realpathSync, rmSync } from "node:fs";
import { join } from "node:path";

const project = join(import.meta.dirname, "../..");
// What npm packs: only then it is the path of this folder.
const { npm_package_resolved: packed, npm_config_global: isGlobal, ...env } = process.env;
if (packed && existsSync(packed) && realpathSync(packed) === realpathSync(project)) {
  const bun = join(project, "node_modules/bun/bin/bun.exe");
  if (!existsSync(bun)) {
    const flags = ["--include=dev", "--include=optional", "--no-audit", "--no-fund", "--loglevel=error"];
    must(process.execPath, [env.npm_execpath, "ci", ...flags]);
  }
  must(bun, [join(project, "packaging/npm/build.ts")]);
  if (isGlobal) giveFolderBack();
}

function must(file, args) {
  const { status, error } = spawnSync(file, args, { cwd: project, env, stdio: "inherit" });
  if (error) console.error(`${file}: ${error.message}`);
  if (status !== 0) process.exit(status ?? 1);
}

/**
 * For `npm install -g git+URL` npm first installs its clone globally, by mistake: in the place of the folder that it is
 * about to fill there is a link to the clone then, and both are gone in the end (https://github.com/npm/cli/issues/6984).
 */
function giveFolderBack() {
  const modules = process.platform === "win32" ? "node_modules" : "lib/node_modules";
  const folder = join(env.npm_config_prefix ?? "", modules, "tailmox");
  if (!lstatSync(folder, { throwIfNoEntry: false })?.isSymbolicLink()) return;
  if (realpathSync(folder) !== realpathSync(project)) return;
  rmSync(folder);
  mkdirSync(folder);
}
