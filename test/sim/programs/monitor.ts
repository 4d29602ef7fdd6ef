import { spyOn } from "bun:test";
import type { Program, World } from "../world.ts";
import { isActive } from "./systemd.ts";

/*
 * The monitor's two services only keep running here, because they read real files and sockets. Their decisions are
 * played in ../monitors.ts, and second by second in test/unit/monitor/monitors.ts.
 */

const keepRunning = () => new Promise<string>(() => undefined);

export const programs: Record<string, Program> = {
  tailmox: ({ args }) => (args.join(" ") === "monitor run" ? keepRunning() : undefined),
  sh: ({ args }) => (args[0] === "/var/lib/tailmox/monitor-reader.sh" ? keepRunning() : undefined),
  install: ({ args }) => (args.at(-1) === "/run/tailmox-monitor/facts" ? "" : undefined),
};

/** Lets the dashboard of each running monitor respond, until the simulation ends. */
export function serveDashboards({ nodes }: World): void {
  const respond = async (url: unknown) => {
    const node = nodes.find(({ address }) => String(url).startsWith(`http://${address}:8016/`));
    if (!node || !isActive(node, "tailmox-monitor")) throw new Error("no monitor is running there");
    return new Response(null);
  };
  spyOn(globalThis, "fetch").mockImplementation(Object.assign(respond, { preconnect: () => undefined }));
}
