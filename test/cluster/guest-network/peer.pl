# The servers and clients of kernel.test.ts. A client prints nothing if it gets no answer.
use strict;
use IO::Select;
use IO::Socket::INET;
use Socket;
$| = 1;
my ($command, @args) = @ARGV;
sub udp { IO::Socket::INET->new(Proto => "udp", Broadcast => 1, @_) or die "$@\n" }
sub answer {
  my ($socket, $data) = (shift, "");
  $socket->recv($data, 2000) if IO::Select->new($socket)->can_read(2);
  $data;
}
sub frames {
  socket(my $socket, 17, SOCK_RAW, 0x300) or die "$!\n";
  my $request = pack "Z16 x24", shift;
  ioctl($socket, 0x8933, $request) or die "$!\n";
  bind($socket, pack("S n i x12", 17, 3, unpack("x16 i", $request))) or die "$!\n";
  $socket;
}

if ($command eq "serve") {
  # TCP 80 tells its name and the client's address, and then echoes. Each datagram to UDP 9 is printed.
  $SIG{CHLD} = "IGNORE";
  my $tcp = IO::Socket::INET->new(LocalPort => 80, Listen => 20, ReuseAddr => 1) or die "$@\n";
  my $udp = udp(LocalPort => 9);
  print "ready\n";
  while (1) {
    for my $socket (IO::Select->new($tcp, $udp)->can_read) {
      if ($socket == $udp) { $udp->recv(my $data, 2000); print "$data\n"; next }
      my $client = $tcp->accept or next;
      next if fork;
      alarm 60;
      syswrite $client, "$args[0] " . $client->peerhost . "\n";
      while (sysread $client, my $data, 65536) { print $client $data }
      exit;
    }
  }
} elsif ($command eq "get") {
  # Arguments: the address, the bytes to have echoed, and a file. With that, it repeats until the file exists, and once more.
  my ($address, $bytes, $until) = @args;
  alarm($until ? 50 : 20);
  my $socket = IO::Socket::INET->new(PeerAddr => $address, PeerPort => 80, Timeout => 1.5) or exit;
  my $greeting = <$socket>;
  print "open\n" if $until;
  for (my $isLast; !$isLast;) {
    $isLast = !$until || -e $until;
    print $socket "x" x ($bytes // 1);
    read($socket, my $echo, $bytes // 1) == ($bytes // 1) or exit;
    select undef, undef, undef, 0.1 if $until;
  }
  print $greeting;
} elsif ($command eq "send") {
  # Arguments: the text, the source address, and the destinations.
  my ($text, $from, @to) = @args;
  my $socket = udp(LocalAddr => $from);
  $socket->send($text, 0, pack_sockaddr_in(9, inet_aton($_))) for @to;
} elsif ($command eq "scan") {
  my $socket = udp();
  for my $host (256 .. 4000) {
    $socket->send("scan", 0, pack_sockaddr_in(9, inet_aton(join ".", $args[0], $host >> 8, $host & 255)));
    select undef, undef, undef, 0.002 if $host % 20 == 0;
  }
} elsif ($command eq "resolve") {
  my $socket = udp(PeerAddr => $args[0], PeerPort => 53);
  $socket->send(pack("n6 (C/a)3 n2", 1, 0x100, 1, 0, 0, 0, "who", "test", "", 1, 1));
  my $data = answer($socket);
  print inet_ntoa(substr $data, -4), "\n" if length $data > 30;
} elsif ($command eq "lease") {
  # Prints the offered address, the mask, the router and the DNS servers.
  my $socket = udp(LocalPort => 68);
  setsockopt($socket, SOL_SOCKET, 25, "eth0") or die "$!\n";
  my $discover = pack("C4 N n2 x16 H12 x202 N C*", 1, 1, 6, 0, 7, 0, 0x8000, $args[0] =~ s/://gr, 0x63825363, 53, 1, 1, 55, 3, 1, 3, 6, 255);
  $socket->send(pack("a300", $discover), 0, pack_sockaddr_in(67, INADDR_BROADCAST)) or die "$!\n";
  my $offer = answer($socket) or exit;
  my %options = unpack "x240 (C C/a)*", $offer =~ s/\xff\0*$//r;
  print join(" ", map { inet_ntoa($_) } map { unpack "(a4)*" } substr($offer, 16, 4), @options{1, 3, 6}), "\n";
} elsif ($command eq "sniff") {
  # Prints the source MAC address of each frame on a device, and the source address if it is IPv4.
  my $socket = frames($args[0]);
  print "ready\n";
  my %seen;
  while (defined recv($socket, my $frame, 64, 0)) {
    my ($mac, $type, $from) = unpack "x6 a6 n x12 a4", $frame;
    my $line = join(":", unpack "(H2)6", $mac) . ($type == 0x800 ? " " . inet_ntoa($from) : "");
    print "$line\n" if !$seen{$line}++;
  }
}
