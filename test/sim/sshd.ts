import type { Process, SimNode } from "./world.ts";

/*
 * The limits of a node's sshd (docs/dev/facts/hosts.md#limits-of-sshd). A process shares one connection once it has logged
 * in. Where the real sshd begins to refuse connections at random, this one refuses all of them.
 */

const MAX_STARTUPS = 10;
const MAX_SESSIONS = 10;

export const REFUSED = "kex_exchange_identification: read: Connection reset by peer";

const sshd = () => ({ loginEnds: [] as number[], shared: new WeakMap<Process, Connection>() });

interface Connection {
  readonly readyMs: number;
  sessions: number;
}

/** Opens a connection whose login takes `loginMs`. Returns false if sshd refuses it. */
export function acceptsConnection(target: SimNode, loginMs: number): boolean {
  const { clock, log } = target.world;
  const state = target.remember(sshd);
  state.loginEnds = state.loginEnds.filter((ms) => ms > clock.monotonic());
  const isAccepted = state.loginEnds.length < MAX_STARTUPS;
  if (isAccepted) state.loginEnds.push(clock.monotonic() + loginMs);
  else log.push(`${target.name}: (sshd refuses a connection)`);
  return isAccepted;
}

/** Returns the function that ends the session, or undefined if it needs a connection that sshd refuses. */
export function openSession(process: Process, target: SimNode, loginMs: number): (() => void) | undefined {
  const { shared } = target.remember(sshd);
  const nowMs = target.world.clock.monotonic();
  const open = shared.get(process);
  const isUsable = open && open.readyMs <= nowMs && open.sessions < MAX_SESSIONS;
  if (!isUsable && !acceptsConnection(target, loginMs)) return undefined;
  const connection = isUsable ? open : { readyMs: nowMs + loginMs, sessions: 0 };
  if (!open) shared.set(process, connection);
  connection.sessions += 1;
  return () => {
    connection.sessions -= 1;
  };
}
