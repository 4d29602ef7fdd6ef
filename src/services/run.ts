import { z } from "zod";
import { assertRoot, reportError } from "../cli/report-error.ts";
import { openGate } from "../host/gate.ts";
import { ownHost } from "../host/local.ts";
import { type Journal, noJournal, openJournal } from "../host/log.ts";
import { closeConnections } from "../host/ssh.ts";
import { serviceGate } from "../host/unattended.ts";
import type { Entry } from "./table.ts";

/** Runs a service on this host, and returns the exit status. It never throws. */
export async function runService(entry: Entry): Promise<number> {
  // zod would generate code for each schema, which costs a service more time and memory than it saves.
  z.config({ jitless: true });
  try {
    if ("loadUnprivileged" in entry) return await (await entry.loadUnprivileged())();
    assertRoot();
    if (entry.locksSettings) await (await import("../host/run-lock.ts")).lockSettings();
    const { openCluster } = await import("../cluster/cluster.ts");
    const serve = await entry.load();
    const journal = entry.logsToFile ? openLog() : noJournal;
    await serve(
      openCluster(await ownHost(entry.logsToFile ? openGate(journal) : serviceGate(), journal)),
      process.argv.at(-1),
    );
    return 0;
  } catch (error) {
    return reportError(error, false);
  } finally {
    await closeConnections();
  }
}

/** A full disk must not prevent a rollback. */
function openLog(): Journal {
  try {
    return openJournal("/var/log/tailmox.log");
  } catch {
    return noJournal;
  }
}
