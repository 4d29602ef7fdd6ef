# Mounts a FUSE file system on /etc/pve that takes each request and answers none, so that no signal ends a process that
# waits for it. Then it runs its arguments as a command, and exits with it, which releases all those processes.
use strict;
use Fcntl;
sysopen my $fuse, "/dev/fuse", O_RDWR or die "/dev/fuse: $!";
my $number = fileno $fuse;
fcntl $fuse, F_SETFD, 0;
system("mount", "-i", "-t", "fuse", "-o", "fd=$number,rootmode=40000,user_id=0,group_id=0,default_permissions", "pve", "/etc/pve") == 0 or die;
fcntl $fuse, F_SETFD, FD_CLOEXEC;
my $pid = fork // die;
exec @ARGV or die if !$pid;
$SIG{CHLD} = sub { waitpid $pid, 0; exit $? >> 8 };
my ($INIT, $GETATTR) = (26, 3);
while (1) {
  sysread $fuse, my $request, 1 << 20 or next;
  my (undef, $opcode, $unique) = unpack "LLQ", $request;
  my $reply;
  $reply = pack "LLLLSSL", 7, 22, 0, 0, 0, 0, 4096 if $opcode == $INIT;
  # Until the file exists, a shell can enter the directory.
  $reply = pack "QLL Q6 L10", 0, 0, 0, 1, (0) x 8, 040755, 2, (0) x 5 if $opcode == $GETATTR && !-e "/run/hang";
  syswrite $fuse, pack("LlQ", 16 + length $reply, 0, $unique) . $reply if defined $reply;
}
