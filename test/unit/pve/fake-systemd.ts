import type { Argv, Writer } from "../../../src/host/host.ts";
import { fakeHost } from "../fake-host.ts";

/**
 * The little of systemd that the join lock needs: transient units that are real processes, one of a name at a time, and
 * gone when they end. `bin` comes first in their PATH.
 */
export function fakeSystemd(bin = "/usr/bin") {
  const units = new Map<string, { description: string; argv: readonly string[]; child: Bun.Subprocess }>();
  /** Unit files that are enabled. */
  const enabled = new Set<string>();
  const start = (unit: string, description: string, argv: readonly string[]) => {
    const child = Bun.spawn([...argv], { env: { PATH: `${bin}:${process.env.PATH ?? ""}` } });
    units.set(unit, { description, argv, child });
    child.exited.then(() => {
      if (units.get(unit)?.child === child) units.delete(unit);
    });
  };
  const stop = (unit: string) => {
    units.get(unit)?.child.kill("SIGKILL");
    units.delete(unit);
  };
  const show = (unit: string) => {
    const description = units.get(unit)?.description;
    return [
      `Id=${unit}`,
      `LoadState=${description === undefined && !enabled.has(unit) ? "not-found" : "loaded"}`,
      `Description=${description ?? unit}`,
      `UnitFileState=${enabled.has(unit) ? "enabled" : ""}`,
    ].join("\n");
  };
  const { transport } = fakeHost({}, {});
  const run: Writer["run"] = async (argv: Argv) => {
    const ended = { argv, exitCode: 0, stdout: "", stderr: "", timedOut: false, durationMs: 1 };
    const named = argv.filter((word) => word.endsWith(".service") && !word.startsWith("-"));
    const [unit = ""] = named;
    if (argv[0] === "systemd-run") {
      const name = argv.find((word) => word.startsWith("--unit="))?.slice(7) ?? "";
      if (units.has(name)) return { ...ended, exitCode: 1, stderr: `Unit ${name} was already loaded` };
      const description = argv.find((word) => word.startsWith("--description="))?.slice(14) ?? "";
      start(name, description, argv.slice(argv.indexOf("--") + 1));
    }
    if (argv[1] === "stop") stop(unit);
    if (argv[1] === "restart") {
      const before = units.get(unit);
      if (!before) return { ...ended, exitCode: 5, stderr: `Unit ${unit} not found.` };
      stop(unit);
      start(unit, before.description, before.argv);
    }
    return argv[1] === "show" ? { ...ended, stdout: `${named.map(show).join("\n\n")}\n` } : ended;
  };
  return {
    transport: { ...transport, run },
    enabled,
    end: () => {
      for (const unit of [...units.keys()]) stop(unit);
    },
  };
}
