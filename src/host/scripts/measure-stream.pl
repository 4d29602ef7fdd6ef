use strict;
use Socket qw(:all);
# perl-base has no finer clock than /proc/uptime, and no names for the socket options that are given as numbers.
sub now { open my $file, "<", "/proc/uptime"; return (split / /, <$file>)[0] }
sub resolve {
  my ($error, $endpoint) = getaddrinfo($_[0], $_[1], { flags => AI_NUMERICHOST, socktype => SOCK_STREAM });
  die "$_[0]: $error\n" if $error;
  return $endpoint;
}
$SIG{ALRM} = sub { print STDERR "no answer\n"; exit 1 };
$SIG{PIPE} = "IGNORE";

sub receive_stream {
  my ($own, $port, $peer, $life) = @ARGV;
  alarm $life;
  my $endpoint = resolve($own, $port);
  socket my $listener, $endpoint->{family}, SOCK_STREAM, 0 or die "$!\n";
  setsockopt $listener, SOL_SOCKET, SO_REUSEADDR, 1;
  setsockopt $listener, SOL_SOCKET, 33, 32_000_000;        # SO_RCVBUFFORCE
  bind $listener, $endpoint->{addr} or die "port $port: $!\n";
  listen $listener, 1;
  my $stream;
  while (my $from = accept $stream, $listener) {
    last if (getnameinfo $from, NI_NUMERICHOST, NIx_NOSERV)[1] eq $peer;
  }
  close $listener;
  $| = 1;
  my ($bytes, $told) = (0, now());
  while (sysread $stream, my $block, 262_144) {
    $bytes += length $block;
    my $now = now();
    next if $now < $told + 0.05;
    print int(1000 * $now), " $bytes\n";
    $told = $now;
  }
  exit 0;
}

sub send_stream {
  my ($peer, $port, $patience, $seconds, $most, $slower) = @ARGV;
  alarm $patience;
  my $endpoint = resolve($peer, $port);
  my ($stream, $begun) = (undef, now());
  while (1) {
    socket $stream, $endpoint->{family}, SOCK_STREAM, 0 or die "$!\n";
    setsockopt $stream, SOL_SOCKET, 32, 32_000_000;        # SO_SNDBUFFORCE
    setsockopt $stream, 6, 25, pack "i", 131_072;          # TCP_NOTSENT_LOWAT
    setsockopt $stream, 6, 13, "bbr";                      # TCP_CONGESTION; stays as it is without the module
    last if connect $stream, $endpoint->{addr};
    die "$!\n" if now() > $begun + $patience - 1;
    select undef, undef, undef, 0.1;
  }
  alarm $seconds + 5;
  my ($sent, $why, $least, $block) = (0, "all", 0, "\0" x 65_536);
  my $end = now() + $seconds;
  while ($sent < $most && now() < $end) {
    my $written = syswrite $stream, $block or last;
    $sent += $written;
    my $rtt = unpack "x68 L", getsockopt $stream, 6, 11;   # TCP_INFO
    $least = $rtt if !$least || $rtt < $least;
    if ($rtt > $least + 1000 * $slower) { $why = "slowed"; last }
  }
  # What still waits to be sent is dropped.
  setsockopt $stream, SOL_SOCKET, SO_LINGER, pack "ii", 1, 0 if $seconds;
  close $stream;
  print "sent $sent $why\n";
}

shift(@ARGV) eq "send" ? send_stream() : receive_stream();
