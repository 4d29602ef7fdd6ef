import type { Command } from "commander";
import { cutPair, cutRole, heal, setLink } from "../fabric/relay-control.ts";
import type { LinkSettings } from "../scenario.ts";
import { parseFraction, parseMbit, parseMilliseconds } from "../units.ts";
import { labOf } from "./lab-option.ts";

interface LinkFlags {
  rtt?: number;
  jitter?: number;
  loss?: number;
  burst?: number;
  burstLength?: number;
  rate?: number;
  queue?: number;
  oneWay?: boolean;
}

/** `link`, `cut`, `heal`: change the internet between hosts while they run. */
export function addFabricCommands(program: Command): void {
  program
    .command("link <a> <b>")
    .description("change the link between two hosts, or between a host and `control`")
    .option("--rtt <time>", "round-trip time, such as 120ms", parseMilliseconds)
    .option("--jitter <time>", "random extra delay per packet, up to this time", parseMilliseconds)
    .option("--loss <share>", "random packet loss in each direction, such as 1%", parseFraction)
    .option("--burst <share>", "probability per packet that a burst of loss begins", parseFraction)
    .option("--burst-length <packets>", "mean length of a burst", Number, 10)
    .option("--rate <rate>", "bandwidth limit, such as 20Mbit", parseMbit)
    .option("--queue <bytes>", "queue size of the bandwidth limit", Number)
    .option("--one-way", "change only the direction from A to B, which gets half of --rtt")
    .action(async (a: string, b: string, flags: LinkFlags, command: Command) => {
      const plan = await labOf(command);
      await setLink(plan, a, b, settingsOf(flags), { oneWay: flags.oneWay ?? false });
    });

  program
    .command("cut <a> [b]")
    .description("disconnect two hosts from each other, or one host from everything")
    .option("--one-way", "block only the direction from A to B")
    .action(async (a: string, b: string | undefined, flags: { oneWay?: boolean }, command: Command) => {
      const plan = await labOf(command);
      if (b) await cutPair(plan, a, b, { oneWay: flags.oneWay ?? false });
      else await cutRole(plan, a);
    });

  program
    .command("heal")
    .description("reset all links to the scenario's settings")
    .action(async (_flags: unknown, command: Command) => heal(await labOf(command)));
}

function settingsOf(flags: LinkFlags): Partial<LinkSettings> {
  const { rtt, jitter, loss, burst, burstLength = 10, rate, queue } = flags;
  return {
    ...(rtt !== undefined && { rttMs: rtt }),
    ...(jitter !== undefined && { jitterMs: jitter }),
    ...(loss !== undefined && { loss }),
    ...(burst !== undefined && { burst: { start: burst, meanPackets: burstLength } }),
    ...(rate !== undefined && { rateMbit: rate }),
    ...(queue !== undefined && { queueBytes: queue }),
  };
}
