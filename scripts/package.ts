import { createHash } from "node:crypto";
import { chmod, copyFile, mkdir, mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { parseArgs } from "node:util";
import manifest from "../package.json" with { type: "json" };
import { copyright } from "../packaging/copyright.ts";
import { messageOf } from "../src/errors.ts";
import { wrap } from "../src/format.ts";
import { buildAll, buildForThisHost, dist, readSources, target, writeSums } from "./build.ts";
import { bashCompletion, zshCompletion } from "./completion.ts";
import { manPage } from "./docs.ts";
import {
  assertPublishable,
  INSTALLER,
  isSignedBy,
  keepPrevious,
  REPOSITORY_NAMES,
  readIdentity,
  sign,
  writeRepository,
} from "./release.ts";
import { runOk } from "./run-ok.ts";

interface ReleaseOptions {
  /** The file of the SSH key that signs SHA256SUMS. */
  readonly sign?: string;
  /** The ID of the OpenPGP key that signs the apt repository. */
  readonly "apt-key"?: string;
  /** The directory of the previous release. */
  readonly previous?: string;
  /** The git tag under which the release will be published. */
  readonly tag?: string;
}

/** `npm run package` writes all files of a release to dist/ (docs/dev/releasing.md). */
async function makeRelease(options: ReleaseOptions): Promise<void> {
  const { sign: keyFile, "apt-key": aptKey, previous, tag } = options;
  if (aptKey !== undefined && keyFile === undefined)
    throw new Error(
      "--apt-key needs --sign, because install.sh trusts the repository through that signature.",
    );
  if ((previous ?? tag) !== undefined && aptKey === undefined)
    throw new Error("--previous and --tag need --apt-key.");
  const identity = await readIdentity();
  if (tag !== undefined) assertPublishable(tag, manifest.version, identity);

  // The files of an earlier build would be mistaken for a part of this release.
  await mkdir(dist, { recursive: true });
  const isOld = (name: string) => /\.(?:deb|sig)$|^npm$/.test(name) || REPOSITORY_NAMES.includes(name);
  for (const name of (await readdir(dist)).filter(isOld)) await rm(join(dist, name), { recursive: true });
  if (previous !== undefined) await keepPrevious(previous, process.env.TAILMOX_KEY || identity.key, dist);

  const sources = await readSources();
  const executables = await buildAll(sources);
  const packages: string[] = [];
  for (const [arch, system] of [
    ["amd64", "linux-x64"],
    ["arm64", "linux-arm64"],
  ] as const) {
    packages.push(await makePackage({ arch, executable: target(system), ...sources, into: dist }));
  }
  const installer = join(dist, "install.sh");
  await copyFile(INSTALLER, installer);
  const keyring = aptKey === undefined ? [] : [await writeRepository(dist, aptKey)];
  const sums = await writeSums([...executables, ...packages, installer, ...keyring], dist);
  for (const path of packages) console.log(path);
  if (keyFile !== undefined) console.log(await sign(sums, keyFile));
  if (tag !== undefined && !(await isSignedBy(dist, identity.key)))
    throw new Error(
      `${keyFile} does not belong to the key in install.sh, so nobody could install this release.`,
    );
  console.log(
    aptKey === undefined
      ? "For a signed apt repository, add: -- --sign KEY_FILE --apt-key KEY_ID"
      : `${dist} is a signed apt repository.`,
  );
}

/** install.sh runs this in a copy of `clone` that has no git history. It builds only this host's package. */
async function makeHostPackage(clone: string): Promise<void> {
  const sources = await readSources(clone);
  const arch = process.arch === "arm64" ? "arm64" : "amd64";
  await makePackage({ arch, executable: await buildForThisHost(sources), ...sources, into: dist });
}

export interface PackageSpec {
  readonly arch: "amd64" | "arm64";
  readonly executable: string;
  /** The version as tailmox prints it. */
  readonly version: string;
  /** The date of the sources. It is the only time in the package, so that the build is reproducible. */
  readonly date: Date;
  readonly into: string;
}

/** Writes the Debian package, and gives its path. */
export async function makePackage(spec: PackageSpec): Promise<string> {
  const { arch, executable, date, into } = spec;
  // apt sorts "~" before the end of a version, so a prerelease is older than its release (deb-version(7)).
  const version = spec.version.replace("-", "~");
  const maintainer = (await readIdentity()).maintainer || "the tailmox authors <tailmox@localhost>";
  await mkdir(into, { recursive: true });
  const root = await mkdtemp(join(into, "package-"));
  const path = join(into, `tailmox_${version}_${arch}.deb`);
  const zipped = (text: string) => Bun.gzipSync(new TextEncoder().encode(text), { level: 9 });
  const put = async (name: string, content: string | Uint8Array, mode = 0o644) => {
    await mkdir(dirname(join(root, name)), { recursive: true, mode: 0o755 });
    await writeFile(join(root, name), content);
    await chmod(join(root, name), mode);
  };
  try {
    await put("usr/bin/tailmox", await readFile(executable), 0o755);
    await put("usr/share/bash-completion/completions/tailmox", bashCompletion());
    await put("usr/share/zsh/vendor-completions/_tailmox", zshCompletion());
    await put("usr/share/man/man1/tailmox.1.gz", zipped(manPage(spec.version, date)));
    await put("usr/share/doc/tailmox/changelog.gz", zipped(await changelog(version, date, maintainer)));
    await put("usr/share/doc/tailmox/copyright", await copyright());
    await put("usr/share/doc/tailmox/grafana.json", await readFile(part("grafana.json"), "utf8"));
    await put("usr/share/lintian/overrides/tailmox", await readFile(part("lintian-overrides"), "utf8"));
    const files = await filesOf(root);
    const sums = await Promise.all(files.map(async (file) => `${await md5(join(root, file))}  ${file}\n`));
    const sizes = files.map((file) => Math.ceil(Bun.file(join(root, file)).size / 1024));
    const control = (await readFile(part("control"), "utf8"))
      .replace("VERSION", version)
      .replace("ARCHITECTURE", arch)
      .replace("SIZE", String(sizes.reduce((sum, size) => sum + size, 0)))
      .replace("MAINTAINER", () => maintainer);
    await put("DEBIAN/control", control);
    await put("DEBIAN/md5sums", sums.join(""));
    await put("DEBIAN/triggers", await readFile(part("triggers"), "utf8"));
    for (const script of ["preinst", "postinst", "prerm", "postrm"]) {
      await put(`DEBIAN/${script}`, await readFile(part(script), "utf8"), 0o755);
    }
    await chmod(root, 0o755);
    // dpkg-deb sorts the files and gives them this date. xz would take four times as long and save a seventh.
    await runOk(["dpkg-deb", "-Zgzip", "-z6", "--root-owner-group", "--build", root, path], {
      timeoutMs: 600_000,
      env: { SOURCE_DATE_EPOCH: String(Math.floor(date.getTime() / 1000)) },
    });
    return path;
  } finally {
    await rm(root, { recursive: true, force: true });
  }
}

function part(name: string): string {
  return join(import.meta.dir, "..", "packaging", name);
}

async function filesOf(root: string): Promise<string[]> {
  const entries = await readdir(root, { recursive: true, withFileTypes: true });
  return entries
    .filter((entry) => entry.isFile())
    .map((entry) => join(entry.parentPath, entry.name).slice(root.length + 1))
    .sort();
}

async function md5(path: string): Promise<string> {
  return createHash("md5")
    .update(await readFile(path))
    .digest("hex");
}

/** CHANGELOG.md in Debian's form (deb-changelog(5)). */
async function changelog(version: string, date: Date, maintainer: string): Promise<string> {
  const text = await readFile(join(import.meta.dir, "..", "CHANGELOG.md"), "utf8");
  const [, ...releases] = text.split(/^## /m);
  // An entry needs a date: the first one has that of the sources, older ones that of their release.
  return releases
    .flatMap((release, place) => {
      const [, named = "", released] = /^([\d.]+)(?:, (\d{4}-\d\d-\d\d))?/.exec(release) ?? [];
      if (place > 0 && released === undefined) return [];
      const when = released === undefined ? date : new Date(released);
      const points = release
        .split("\n")
        .slice(1)
        .flatMap((line) => pointOf(line));
      const day = when.toUTCString().replace("GMT", "+0000");
      return `tailmox (${place === 0 ? version : named}) stable; urgency=medium\n\n${points.join("\n")}\n\n -- ${maintainer}  ${day}\n`;
    })
    .join("\n");
}

function pointOf(line: string): string[] {
  const plain = line.replace(/\[([^\]]+)\]\([^)]+\)/g, "$1").replace(/\*\*|`/g, "");
  if (plain === "" || plain.startsWith("#")) return [];
  return wrap(plain.replace(/^- /, ""), "  * ", "    ");
}

if (import.meta.main) {
  try {
    const text = { type: "string" } as const;
    const { values } = parseArgs({
      options: { sign: text, "apt-key": text, previous: text, tag: text, "host-only": text },
    });
    const clone = values["host-only"];
    await (clone === undefined ? makeRelease(values) : makeHostPackage(clone));
  } catch (error) {
    console.error(messageOf(error));
    process.exitCode = 1;
  }
}
