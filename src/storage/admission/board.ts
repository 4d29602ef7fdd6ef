/**
 * The transfers that are under way, as one file each on their sender, and on their target if they claim space there. The
 * process that runs one may be on any node and may be killed, so a ticket ends by itself unless it is renewed.
 */

import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { routinely } from "../../host/unattended.ts";
import { storedTicket, TICKETS_DIR, type Ticket } from "../../state/records/tickets.ts";

const LEASE_MS = 45_000;

export class Board {
  private constructor(
    private readonly node: Host,
    private readonly bootMs: number,
  ) {}

  static async open(node: Host): Promise<Board> {
    const upMs = 1_000 * Number.parseFloat((await node.text("/proc/uptime")) ?? "");
    if (Number.isFinite(upMs)) return new Board(node, clock.monotonic() - upMs);
    throw new UserError("E_COPY_FAILED", `/proc/uptime cannot be read on ${node.name}`, {
      likely: "/proc is not mounted",
      fix: `on ${node.name}: mount -t proc proc /proc`,
    });
  }

  /** The tickets of all other transfers. */
  async others({ id }: Pick<Ticket, "id">): Promise<Ticket[]> {
    const names = (await this.node.list(TICKETS_DIR)).filter((name) => name.endsWith(".json"));
    const read = async (name: string) =>
      storedTicket.safeParse(parseJson((await this.node.text(`${TICKETS_DIR}/${name}`)) ?? "")).data ?? [];
    const all = (await Promise.all(names.filter((name) => name !== `${id}.json`).map(read))).flat();
    return all.filter(({ untilMs }) => untilMs > clock.monotonic() - this.bootMs);
  }

  post(ticket: Ticket): Promise<void> {
    const untilMs = Math.round(clock.monotonic() - this.bootMs + LEASE_MS);
    return this.change(ticket, `${JSON.stringify({ ...ticket, untilMs })}\n`);
  }

  withdraw(ticket: Ticket): Promise<void> {
    return this.change(ticket, undefined);
  }

  private change({ id }: Ticket, text: string | undefined): Promise<void> {
    const path = `${TICKETS_DIR}/${id}.json`;
    const what = `${text === undefined ? "remove" : "write"} ${path}`;
    return routinely("transfers share the link", () =>
      this.node.change({ what, undo: "nothing", isDetail: true }, (writer) =>
        text === undefined ? writer.remove(path) : writer.write(path, text, 0o600),
      ),
    );
  }
}
