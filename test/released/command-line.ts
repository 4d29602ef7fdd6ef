import { spyOn } from "bun:test";
import * as prompt from "../../src/cli/prompt.ts";
import * as runRecord from "../../src/cli/run-record.ts";
import * as askpass from "../../src/host/askpass.ts";
import { openHost } from "../../src/host/host.ts";
import * as interrupt from "../../src/host/interrupt.ts";
import * as local from "../../src/host/local.ts";
import * as log from "../../src/host/log.ts";
import * as runLock from "../../src/host/run-lock.ts";
import * as session from "../../src/host/session.ts";
import * as beacon from "../../src/links/discovery/beacon.ts";
import * as notify from "../../src/monitor/notify.ts";
import { runProgram } from "../../src/program.ts";
import { commandList } from "../sim/processes.ts";
import { untilApplied } from "../sim/programs/settings.ts";
import type { Simulator } from "../sim/simulator.ts";
import { transportOf } from "../sim/transport.ts";
import { beaconOn } from "../unit/membership/up/simulated.ts";

/** What a script sees of a command. */
export interface Answer {
  readonly exitCode: number;
  readonly json: unknown;
}

/** Runs a whole command line with --json on a simulated node, from the parser to the envelope. */
export async function typeCommand(sim: Simulator, name: string, line: string): Promise<Answer> {
  const node = sim.node(name);
  const command = node.startProcess();
  node.remember(commandList).push(command);
  const transport = (called: string) => transportOf({ node, process: command }, called, node);
  const envelopes: string[] = [];
  const journal = console.log;
  // The simulated services write their journal to the same console.
  const print = (text: unknown) => {
    if (String(text).startsWith("{")) envelopes.push(String(text));
    else journal(text);
    return true;
  };
  using spies = awayFromThisMachine();
  spies.use(spyOn(local, "localTransport").mockImplementation(transport));
  spies.use(
    spyOn(local, "ownHost").mockImplementation(async (gate, log) =>
      openHost(transport(node.name), gate, log),
    ),
  );
  spies.use(spyOn(beacon, "startBeacon").mockImplementation(async () => beaconOn(node)));
  spies.use(spyOn(process.stdout, "write").mockImplementation(print));
  spies.use(spyOn(process.stderr, "write").mockReturnValue(true));
  spies.use(spyOn(console, "log").mockImplementation(print));
  try {
    const exitCode = await untilApplied(node, () => runProgram([...line.split(" "), "--json"]));
    // This also fails if there is no envelope, or more than one.
    return { exitCode, json: JSON.parse(envelopes.join("")) };
  } finally {
    command.isAlive = false;
  }
}

/** A command that makes changes also uses the locks, logs, signals and systemd of the machine on which it runs. */
function awayFromThisMachine(): DisposableStack {
  const nothing = () => undefined;
  const output = { write: nothing };
  const spies = new DisposableStack();
  for (const spy of [
    spyOn(process, "getuid").mockReturnValue(0),
    spyOn(runLock, "lockRun").mockReturnValue(nothing),
    spyOn(runLock, "lockSettings").mockResolvedValue(nothing),
    spyOn(runRecord, "readApply").mockReturnValue(undefined),
    spyOn(runRecord, "recordRun").mockReturnValue({ output, begin: nothing, end: nothing }),
    spyOn(log, "openJournal").mockReturnValue(log.noJournal),
    spyOn(session, "leaveSession").mockResolvedValue(undefined),
    spyOn(interrupt, "stopBetweenChanges").mockReturnValue(),
    spyOn(interrupt, "outliveTerminal").mockReturnValue(),
    spyOn(askpass, "offerPassword").mockResolvedValue({}),
    spyOn(notify, "mailToRoot").mockReturnValue({ name: "mail", send: async () => undefined }),
    spyOn(prompt, "watchTerminal").mockReturnValue({
      isGone: false,
      output: () => output,
      watch: () => (_question, ask) => ask(),
    }),
  ])
    spies.use(spy);
  return spies;
}
