#!/usr/bin/perl
# The first process of the kernel. Each command has two connections: one for its arguments, its error output and its
# exit status, and one for its input and output. Any further byte on the first sends it SIGTERM.
use strict;
use warnings;
use Socket qw(:DEFAULT IPPROTO_TCP TCP_NODELAY);

$ENV{PATH} = '/run/bin:/usr/sbin:/usr/bin';
system('sh', '-ec', <<'END') == 0 or die "the boot has failed\n";
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
for dir in /run /tmp /var/tmp; do mount -t tmpfs none $dir; done
mkdir /run/lock /run/bin
mount --bind $work/etc /etc/lvm
mount --bind $work/lib /var/lib
ip address add 10.99.0.2/30 dev vec0
ip link set vec0 up
END

my ($controls, $streams) = map {
    socket(my $server, AF_INET, SOCK_STREAM, 0) or die $!;
    setsockopt($server, IPPROTO_TCP, TCP_NODELAY, 1);
    bind($server, sockaddr_in($_, INADDR_ANY)) && listen($server, 64) or die $!;
    $server;
} 7000, 7001;
syswrite(STDOUT, "ready\n");
$SIG{CHLD} = 'IGNORE';
while (accept(my $control, $controls) && accept(my $stream, $streams)) {
    next if fork;
    $SIG{CHLD} = 'DEFAULT';
    my @argv = map { pack('H*', $_) } split /,/, <$control> =~ s/\n//r;
    my $pid = fork;
    if (!$pid) {
        open(STDIN, '<&', $stream) && open(STDOUT, '>&', $stream) && open(STDERR, '>&', $control) or die $!;
        exec { $argv[0] } @argv or exit 127;
    }
    $SIG{IO} = sub { kill('TERM', $pid) };
    my ($F_SETFL, $F_SETOWN, $O_ASYNC) = (4, 8, 0x2000);
    fcntl($control, $F_SETOWN, 0 + $$) && fcntl($control, $F_SETFL, $O_ASYNC);
    waitpid($pid, 0);
    syswrite($control, "\0" . ($? & 127 ? 128 + ($? & 127) : $? >> 8));
    shutdown($_, 1) for $control, $stream;
    exit;
}
