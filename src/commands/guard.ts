import { hostname } from "node:os";
import { reportError } from "../cli/report-error.ts";
import { assertRoot } from "../cli/run.ts";
import { UserError } from "../errors.ts";
import { openGate } from "../host/gate.ts";
import { openHost } from "../host/host.ts";
import { localTransport } from "../host/local.ts";
import { noJournal, openJournal } from "../host/log.ts";
import { runGuard } from "../membership/rollback/service.ts";
import { notAsBefore } from "../model/records/join-guard.ts";

/**
 * Runs `tailmox guard restore`, which only the rollback's service calls. Prints one line, and returns the exit status.
 */
export async function runGuardCommand(argv: readonly string[]): Promise<number> {
  try {
    if (argv.join(" ") !== "restore") throw unknown(argv);
    assertRoot();
    const journal = openLog();
    const report = await runGuard(openHost(localTransport(hostname()), openGate(journal), journal));
    if (!report) console.log("no automatic rollback is armed");
    else console.log([`${report.node} ${report.outcome}`, notAsBefore(report) ?? []].flat().join(": "));
    return 0;
  } catch (error) {
    return reportError(error, false);
  }
}

/** A full disk must not prevent the rollback. */
function openLog() {
  try {
    return openJournal("/var/log/tailmox.log");
  } catch {
    return noJournal;
  }
}

function unknown(argv: readonly string[]): UserError {
  return new UserError("E_USAGE", `"guard ${argv.join(" ")}" is not a command`, {
    likely: "tailmox guard is an internal command that only systemd runs",
    fix: "to roll back a join that hangs, run on that host: systemctl start tailmox-guard",
  });
}
