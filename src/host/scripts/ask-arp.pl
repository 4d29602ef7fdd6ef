use strict;
my ($milliseconds, @specs) = @ARGV;
my ($AF_PACKET, $SOCK_RAW, $ETH_P_ALL, $SIOCGIFINDEX, $SO_ATTACH_FILTER, $MSG_DONTWAIT) = (17, 3, 3, 0x8933, 26, 0x40);
# Each question sends at most 1,000 requests a second, and pauses for half a second before it repeats them.
my ($TICK_MS, $PER_TICK, $PAUSE_TICKS) = (20, 20, 25);
sub mac { pack "H12", shift =~ s/://gr }
sub ip { pack "C4", split /\./, shift }

# Accepts the incoming ARP of one VLAN. The kernel has moved the tag out of the frame, so only a filter can see it.
sub filter {
  my ($protocol, $direction, $tag, $hasTag) = map { 0xfffff000 + $_ } 0, 4, 44, 48;
  my ($load, $and, $equals, $return) = (0x20, 0x54, 0x15, 0x06);
  my ($ARP, $OUTGOING) = (0x806, 4);
  pack "(SCCL)*", map { @$_ } (
    [$load, 0, 0, $protocol], [$equals, 0, 8, $ARP],
    [$load, 0, 0, $direction], [$equals, 6, 0, $OUTGOING],
    [$load, 0, 0, $hasTag], [$equals, 2, 0, 0],
    [$load, 0, 0, $tag], [$and, 0, 0, 0xfff],
    [$equals, 0, 1, shift],
    [$return, 0, 0, 64], [$return, 0, 0, 0],
  );
}

my @questions;
for my $index (0 .. $#specs) {
  my ($device, $vlan, $mac, $from, $to, $token, @ranges) = split /,/, $specs[$index];
  socket(my $socket, $AF_PACKET, $SOCK_RAW, 0) or die "cannot open a packet socket: $!\n";
  my ($request, $filter) = (pack("Z16 x24", $device), filter($vlan));
  # A guest's port disappears when the guest stops.
  ioctl($socket, $SIOCGIFINDEX, $request) or next;
  setsockopt($socket, 1, $SO_ATTACH_FILTER, pack("S x![P] P", length($filter) / 8, $filter)) or die "cannot filter: $!\n";
  bind($socket, pack("S n i x12", $AF_PACKET, $ETH_P_ALL, unpack("x16 i", $request))) or next;
  my $head = mac($to) . mac($mac) . ($vlan ? pack("nn", 0x8100, $vlan) : "")
    . pack("nnnCCn", 0x806, 1, 0x800, 6, 4, 1) . mac($mac) . ip($from) . mac($token);
  my @targets = map {
    my ($first, $count) = split /\+/;
    map { pack "N", unpack("N", ip($first)) + $_ } 0 .. ($count // 1) - 1;
  } @ranges;
  push @questions, { index => $index, socket => $socket, head => $head, targets => \@targets, queue => [], pause => 0,
    isAsked => { map { $_ => 1 } @targets } };
}

my %heard;
for (1 .. $milliseconds / $TICK_MS) {
  for my $one (@questions) {
    ($one->{queue}, $one->{pause}) = ([@{ $one->{targets} }], $PAUSE_TICKS) if !@{ $one->{queue} } && --$one->{pause} <= 0;
    for my $target (splice @{ $one->{queue} }, 0, $PER_TICK) {
      $heard{"$one->{index} sent"} = 1 if send($one->{socket}, pack("a60", $one->{head} . $target), $MSG_DONTWAIT);
    }
  }
  select undef, undef, undef, $TICK_MS / 1000;
  for my $one (@questions) {
    # The limits keep a flood from prolonging the run or filling the memory.
    for (1 .. 200) {
      defined recv($one->{socket}, my $frame, 64, $MSG_DONTWAIT) or last;
      next if length $frame < 42 || ($one->{lines} // 0) > 2000;
      my ($operation, $mac, $address, $token, $target) = unpack "x20 n a6 a4 a6 a4", $frame;
      my $line = $operation == 2 && $one->{isAsked}{$address} ? "answer " . join(".", unpack "C4", $address) . " " . join(":", unpack "(H2)6", $mac)
        : $operation == 1 && $one->{isAsked}{$target} ? "token " . join(":", unpack "(H2)6", $token)
        : next;
      $one->{lines}++ if !$heard{"$one->{index} $line"}++;
    }
  }
}
print "$_\n" for sort keys %heard;
