import { runOk } from "../../scripts/run-ok.ts";
import type { LabPlan } from "../plan.ts";
import { startDaemon, stopDaemon } from "../processes.ts";
import { inNamespace } from "./in-namespace.ts";
import { portOf } from "./ports.ts";

/**
 * Gives a host's router another public address, as a provider does when it reconnects a line. The old address and its
 * NAT mappings are gone at once. Each call alternates between two addresses.
 */
export async function changeAddress(plan: LabPlan, host: string): Promise<void> {
  const port = portOf(plan, host);
  const ip = (namespace: string, ...lines: string[]) =>
    runOk(inNamespace(namespace, ["ip", "-batch", "-"]), { input: `${lines.join("\n")}\n` });
  const stdout = await ip(port.namespace, "address show dev wan0");
  const second = `10.66.1.${port.vni}`;
  const [old, next] = stdout.includes(`${second}/`) ? [second, port.address] : [port.address, second];
  const others = plan.ports.filter(({ vni }) => vni !== port.vni);
  const neighbour = (address: string, mac: string) =>
    `neighbour replace ${address} lladdr ${mac} nud permanent dev wan0`;
  await Promise.all(others.map(({ namespace }) => ip(namespace, neighbour(next, port.mac))));
  // The kernel drops the routes and the neighbours of an interface with its last address.
  await ip(
    port.namespace,
    `address delete ${old}/16 dev wan0`,
    `address add ${next}/16 dev wan0`,
    ...others.map(({ address, mac }) => neighbour(address, mac)),
    ...others.map(({ vni, mac }) => neighbour(`10.66.1.${vni}`, mac)),
    `route add default via ${plan.internet.address} dev wan0`,
  );
}

/**
 * Uploads from one host's router to another's with four TCP streams, outside the tailnet, as a household's cloud backup
 * does. Returns the function that ends it.
 */
export async function saturateUplink(plan: LabPlan, from: string, to: string): Promise<() => Promise<void>> {
  const [source, target] = [portOf(plan, from), portOf(plan, to)];
  const accept = ["nft", "add", "rule", "ip", "router", "input", "tcp", "dport", PORT, "accept"] as const;
  await runOk(inNamespace(target.namespace, accept));
  await startDaemon(plan, "sink", ["perl", "-e", SINK, PORT], { namespace: target.namespace });
  await startDaemon(plan, "upload", ["perl", "-e", UPLOAD, target.address, PORT], {
    namespace: source.namespace,
  });
  return async () => {
    await stopDaemon(plan, "upload");
    await stopDaemon(plan, "sink");
  };
}

const PORT = "7001";

const SINK = `use IO::Socket::INET; use IO::Select;
my $server = IO::Socket::INET->new(LocalPort => $ARGV[0], Listen => 8, ReuseAddr => 1) or die $!;
my $all = IO::Select->new($server);
while (1) { for my $one ($all->can_read) {
  if ($one == $server) { $all->add($server->accept) } elsif (!sysread $one, my $data, 65536) { $all->remove($one) }
} }`;

/** CUBIC fills a queue, and BBR, which this machine may have as its default, does not. 13 is TCP_CONGESTION. */
const UPLOAD = `use IO::Socket::INET; use IO::Select;
sleep 1;
my $all = IO::Select->new;
for (1 .. 4) {
  my $one = IO::Socket::INET->new(PeerAddr => $ARGV[0], PeerPort => $ARGV[1]) or die $!;
  setsockopt($one, 6, 13, "cubic") or die $!;
  $one->blocking(0);
  $all->add($one);
}
while (1) { syswrite $_, "x" x 65536 for $all->can_write }`;
