use strict;
use IO::Select;
use IO::Socket::INET;
my ($own, $asker, $seconds) = @ARGV;
$SIG{ALRM} = sub { exit 0 };
alarm $seconds;
my $sockets = IO::Select->new;
$| = 1;
my %of_corosync;
if (open my $conf, "<", "/etc/corosync/corosync.conf") {
  /^\s*ring([0-7])_addr:/ and $of_corosync{5405 + $1} = 1 while <$conf>;
}
for my $port (5405 .. 5412) {
  next if $of_corosync{$port};
  my $socket = IO::Socket::INET->new(Proto => "udp", LocalAddr => $own, LocalPort => $port) or next;
  $sockets->add($socket);
  print "$port\n";
}
exit 0 unless $sockets->count;
while (my @ready = $sockets->can_read) {
  for my $socket (@ready) {
    my $from = $socket->recv(my $text, 1200) or next;
    my (undef, $address) = sockaddr_in($from);
    next if inet_ntoa($address) ne $asker;
    exit 0 if $text =~ /"kind":"bye"/;
    $socket->send($text, 0, $from) if $text =~ s/"kind":"echo"/"kind":"echoed"/;
  }
}
