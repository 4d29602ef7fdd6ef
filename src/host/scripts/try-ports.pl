use strict;
use IO::Handle;
use IO::Select;
use Socket;
my ($seconds, $address, @ports) = @ARGV;
my $open = IO::Select->new;
my %port;
for my $port (@ports) {
  socket(my $socket, PF_INET, SOCK_STREAM, 0) or die;
  $socket->blocking(0);
  if (connect($socket, sockaddr_in($port, inet_aton($address))) || $!{EINPROGRESS}) {
    $open->add($socket);
    $port{$socket} = $port;
  } else {
    print "$port refused\n";
  }
}
my $end = time + $seconds;
while ($open->count && time < $end) {
  for my $socket ($open->can_write($end - time)) {
    print "$port{$socket} ", unpack("i", getsockopt($socket, SOL_SOCKET, SO_ERROR)) ? "refused" : "open", "\n";
    $open->remove($socket);
  }
}
print "$port{$_} silent\n" for $open->handles;
