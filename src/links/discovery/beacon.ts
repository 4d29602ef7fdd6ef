import { createSocket } from "node:dgram";
import { readMembership } from "../../cluster/membership.ts";
import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Host } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";
import { linkPort } from "../../pve/corosync/conf.ts";
import { askBeacon, type BeaconAnswer } from "./beacon-client.ts";
import type { BeaconFacts } from "./beacon-protocol.ts";
import { type Responder, startResponder } from "./beacon-responder.ts";

/** Lets this host and its peers query each other while `up`, `check` or `admit` runs here. */
export interface Beacon {
  readonly answering: Responder;
  /** Tests all ports and reads the facts. */
  ask(address: string): Promise<BeaconAnswer>;
  /** Reads only the facts, which is faster. */
  askFacts(address: string): Promise<BeaconAnswer>;
  /** Updates the facts that peers receive. An undefined value removes a field. */
  announce(news: News): void;
  /** Releases corosync's port before corosync starts. Throws E_PORT_TAKEN if another program holds it. */
  releasePort(corosync?: { readonly runsHere: boolean; readonly link?: number | undefined }): Promise<void>;
  close(): void;
}

type News = Pick<BeaconFacts, "elects" | "admits" | "admitted" | "rootKey">;

interface BeaconSpec {
  readonly node: string;
  readonly pve: string;
  readonly version: string;
  readonly address: string;
  readonly tag: string;
}

/** Starts responding to tagged peers, until `close` is called. It changes nothing. */
export async function startBeacon(host: Host, spec: BeaconSpec): Promise<Beacon> {
  const { node, pve, version, address, tag } = spec;
  let news: News = {};
  const facts = async (): Promise<BeaconFacts> => {
    // /etc/pve is unavailable while the host is creating or joining a cluster.
    const membership = await readMembership(host).catch(() => undefined);
    return { node, tailmox: version, pve, place: membership, ...news };
  };
  const answering = await startResponder(host, { address, tag, facts });
  // On a single node, corosync has not bound its port yet, but needs it as soon as a host joins.
  const { place } = await facts();
  if (place?.kind !== "standalone") answering.release(linkPort(place?.cluster.firstLink));
  return {
    answering,
    ask: (peer) => askBeacon(address, peer, { from: answering }),
    askFacts: (peer) => askBeacon(address, peer, { factsOnly: true }),
    announce: (more) => {
      news = { ...news, ...more };
    },
    releasePort: async ({ runsHere, link } = { runsHere: false }) => {
      const port = linkPort(link);
      answering.release(port);
      // A running corosync may hold the port itself, although it binds it only once there is a second node.
      if (runsHere) return;
      if (!(await waitFor(FREE_MS, 500, () => isFree(address, port)))) throw portTaken(address, port);
    },
    close: answering.close,
  };
}

/** A `tailmox check` on this host holds the port for about 10 s. */
const FREE_MS = 20_000;

function isFree(address: string, port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = createSocket("udp4");
    const end = (free: boolean) => socket.close(() => resolve(free));
    // A missing address is not a conflict, and corosync binds it anyway (docs/dev/facts/proxmox.md#ports-and-services).
    socket.once("error", (error: NodeJS.ErrnoException) => end(error.code !== "EADDRINUSE"));
    socket.bind({ address, port, exclusive: true }, () => end(true));
  });
}

function portTaken(address: string, port: number): UserError {
  return new UserError(
    "E_PORT_TAKEN",
    `another program is using UDP ${port} on ${address}, which corosync needs`,
    {
      likely: "a tailmox check is stuck, or one of your own programs uses the port",
      fix: `on this host, find the program with ss -lunp sport = :${port} and stop it, then run ${advised("up")} again`,
    },
  );
}
