/** A temporary root directory on which the real apt and dpkg work, and a web server for them on this machine. */

import { mkdir, mkdtemp, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { runOk } from "../../scripts/run-ok.ts";
import { run } from "../../src/host/run.ts";

export const ARCH = process.arch === "arm64" ? "arm64" : "amd64";

/** Serves a directory. Like Proxmox's enterprise repository without a subscription, /enterprise answers 401. */
export function serve(folder: string) {
  const requests: string[] = [];
  const server = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    async fetch({ url }) {
      const path = decodeURIComponent(new URL(url).pathname);
      requests.push(path);
      if (path.startsWith("/enterprise/")) return new Response("", { status: 401 });
      const file = Bun.file(join(folder, path));
      return (await file.exists()) ? new Response(file) : new Response("", { status: 404 });
    },
  });
  return { url: server.url.origin, requests, stop: () => server.stop(true) };
}

export type AptHost = Awaited<ReturnType<typeof aptHost>>;

/** The host has tailmox's dependencies, and the enterprise repository of the server at `url`. */
export async function aptHost(parent: string, url: string) {
  const root = await mkdtemp(join(parent, "host-"));
  const folders = ["etc/apt/apt.conf.d", "etc/apt/preferences.d", "var/log/apt", "var/lib/dpkg/info", "root"];
  for (const path of [...folders, "var/lib/apt/lists/partial", "var/cache/apt/archives/partial", "var/tmp"])
    await mkdir(join(root, path), { recursive: true });
  const files = {
    "etc/apt/sources.list.d/pve-enterprise.list": `deb ${url}/enterprise trixie pve-enterprise\n`,
    "var/lib/dpkg/info/base.list": "",
    "var/lib/dpkg/status":
      "Package: base\nStatus: install ok installed\nVersion: 1\nArchitecture: all\nMaintainer: a\nDescription: a\n" +
      "Provides: libc6 (= 2.41), openssh-client, systemd\n\n",
    "apt.conf": `Dir "${root}/"; Dir::State::status "${root}/var/lib/dpkg/status";
APT::Sandbox::User "root"; Acquire::Retries "0"; Acquire::http::Proxy "DIRECT"; DPkg::Use-Pty "0";
DPkg::Options { "--root=${root}"; "--log=${root}/var/log/dpkg.log"; "--force-script-chrootless,not-root,bad-path,unsafe-io"; };\n`,
  };
  for (const [path, text] of Object.entries(files)) await Bun.write(join(root, path), text);
  await mkdir(join(root, "mocks"));
  await writeFile(join(root, "mocks/id"), "#!/bin/sh\necho 0\n", { mode: 0o755 });
  const settings = [
    `PATH=${root}/mocks:/usr/sbin:/usr/bin:/sbin:/bin`,
    ...[`APT_CONFIG=${root}/apt.conf`, `DPKG_ROOT=${root}`, `DPKG_ADMINDIR=${root}/var/lib/dpkg`],
    ...[`HOME=${root}/root`, `TMPDIR=${root}/var/tmp`],
  ];
  const enter = ["env", "--ignore-environment", ...settings] as const;
  return {
    root,
    /** The command may begin with variables, such as "NAME=value". */
    async run(...argv: string[]) {
      const { exitCode, stdout, stderr } = await run([...enter, ...argv], { timeoutMs: 280_000 });
      return { exitCode, text: stdout + stderr };
    },
    output: (...argv: string[]) => runOk([...enter, ...argv], { timeoutMs: 120_000 }),
    /** The version that dpkg has recorded, or "". */
    version: async () =>
      (await run([...enter, "dpkg-query", "-W", "tailmox"])).stdout.replace("tailmox", "").trim(),
    read: (path: string) => readFile(join(root, path), "utf8").catch(() => undefined),
  };
}
