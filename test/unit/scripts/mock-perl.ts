import { spawnSync } from "node:child_process";
import { chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { PERL_FILES } from "../../../lab/pve/install.ts";
import { CHECK_NO_QUORUM } from "../../../src/host/programs.ts";
import { MODULE_DIR } from "../../../src/quorum/no-quorum/module.ts";

export const PVE = "/usr/share/perl5/PVE";
export const HOOK = "/usr/share/lxc/hooks/lxc-pve-prestart-hook";

/**
 * A temporary directory with the Perl files of the lab's mock, and with no-quorum.pl as tailmox installs it. It has no
 * quorum at first. Its /etc/pve accepts writes nevertheless, so only the module can prevent one.
 */
export class PerlHost {
  readonly root = mkdtempSync(join(tmpdir(), "tailmox-perl-"));

  constructor(files: Readonly<Record<string, string>> = {}) {
    // The self-check gives up root's rights.
    chmodSync(this.root, 0o755);
    for (const { path, from } of PERL_FILES) this.write(path, readFileSync(from, "utf8"));
    this.write(`${MODULE_DIR}/TailmoxNoQuorum.pm`, CHECK_NO_QUORUM[2]);
    this.write("/etc/pve/local", "", 0o555);
    for (const [path, text] of Object.entries(files)) this.write(path, text);
  }

  read(path: string): string {
    return readFileSync(this.root + path, "utf8");
  }

  write(path: string, text: string, mode = 0o755): void {
    mkdirSync(dirname(this.root + path), { recursive: true });
    writeFileSync(this.root + path, text, { mode });
  }

  edit(path: string, old: string, replacement: string): void {
    const parts = this.read(path).split(old);
    if (parts.length === 1) throw new Error(`${path} does not contain ${old}`);
    this.write(path, parts.join(replacement));
  }

  gainQuorum(): void {
    chmodSync(`${this.root}/etc/pve/local`, 0o755);
  }

  /** qemu-server used to keep the cloud-init section at the top of a configuration. */
  useOlderLayout(): void {
    this.edit(`${PVE}/AbstractConfig.pm`, "$config->{'special-sections'}{$1}", "$config->{$1}");
  }

  /** Returns all that Perl prints. Paths in the arguments and in the variables are those of a host. */
  perl(args: readonly string[], variables: Readonly<Record<string, string>> = {}): string {
    const inside = (text: string) => text.replace(/^(-I)?(?=\/)/, `$1${this.root}`);
    const env = Object.fromEntries(Object.entries(variables).map(([name, value]) => [name, inside(value)]));
    const { stdout, stderr, error } = spawnSync("perl", ["-I/usr/share/perl5", ...args].map(inside), {
      env: { ...env, PATH: process.env.PATH, TAILMOX_ROOT: this.root, LAB_PVE_ROOT: this.root },
      cwd: this.root,
      timeout: 60_000,
      encoding: "utf8",
    });
    if (error) throw error;
    return (stdout + stderr).replaceAll(this.root, "");
  }

  [Symbol.dispose](): void {
    rmSync(this.root, { recursive: true });
  }
}
