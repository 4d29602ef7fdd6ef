import { redact } from "../host/log.ts";

/** The `result` of `tailmox testbed try --json`. */
export interface TrialReport {
  readonly tailmox: string;
  /** When the run began, in ISO 8601 format. */
  readonly began: string;
  readonly seconds: number;
  readonly succeeded: boolean;
  readonly host: { readonly pve: string; readonly kernel: string; readonly storages: readonly string[] };
  readonly nodes: readonly TrialNode[];
  readonly phases: readonly TrialPhase[];
}

export interface TrialNode {
  readonly name: string;
  readonly pve: string;
  readonly kernel: string;
  readonly tailscale: string;
  /** The outcome of `up`, such as "created" or "joined". It is undefined if the run did not get that far. */
  readonly outcome: string | undefined;
}

export interface TrialPhase {
  readonly name: string;
  readonly seconds: number;
  readonly ok: boolean;
  /** The step's result, or its error with the code. The field's name is part of the JSON report. */
  readonly words: string;
}

/** Formats the report for a bug report, without secrets and without the tailnet's addresses and names. */
export function reportMarkdown(report: TrialReport): string {
  const { tailmox, host, nodes, phases, seconds, began } = report;
  const failed = phases.find(({ ok }) => !ok);
  const verdict = report.succeeded
    ? `${nodes.length} hosts formed a cluster in ${seconds.toFixed(0)} s`
    : `failed in "${failed?.name ?? "?"}"`;
  return redact(
    [
      `### tailmox testbed try: ${verdict}`,
      "",
      `tailmox ${tailmox} on Proxmox VE ${host.pve} (kernel ${host.kernel}), storage ${host.storages.join(", ")}; ${began}`,
      "",
      ...table(
        ["node", "Proxmox VE", "kernel", "Tailscale", "up"],
        nodes.map(({ name, pve, kernel, tailscale, outcome }) => [
          name,
          pve,
          kernel,
          tailscale,
          outcome ?? "-",
        ]),
      ),
      "",
      ...table(
        ["phase", "s", "", "result"],
        phases.map(({ name, seconds: took, ok, words }) => [name, took.toFixed(1), ok ? "ok" : "!!", words]),
      ),
    ].join("\n"),
  );
}

function table(head: readonly string[], rows: readonly (readonly string[])[]): string[] {
  const line = (cells: readonly string[]) => `| ${cells.map(cell).join(" | ")} |`;
  return [line(head), `|${head.map(() => "---|").join("")}`, ...rows.map(line)];
}

/** Removes URLs, names and addresses of the tailnet, which are private. */
function cell(text: string): string {
  return text
    .replaceAll("|", "\\|")
    .replaceAll("\n", "<br>")
    .replaceAll(/\bhttps?:\/\/[^\s<),;]+/g, "[URL]")
    .replaceAll(/\b[\w-]+\.[\w-]+\.ts\.net\b/g, "[tailnet name]")
    .replaceAll(/\b100\.\d+\.\d+\.\d+\b/g, "100.x.y.z");
}
