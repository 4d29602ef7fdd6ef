# Answers each line "read PATH" or "list PATH" with a line "ERRNO CONTENT". The path and the content are hexadecimal.
# "watch LOG SECONDS EVERY VERSION PATH..." is described at sub watch. Its arguments are hexadecimal too.
# Argument: the seconds after which a blocked request ends this process, in case tailmox is no longer there to do so.
use strict;
my $seconds = shift;
sub content {
  my ($verb, $path) = @_;
  if ($verb eq "list") {
    opendir my $directory, $path or return $! + 0;
    $! = 0;
    my @names = readdir $directory;
    return ($! + 0, join "/", grep { !/^\.\.?\z/ } @names);
  }
  open my $file, "<:unix", $path or return $! + 0;
  my ($text, $count) = "";
  1 while $count = sysread $file, $text, 65536, length $text;
  return defined $count ? (0, $text) : $! + 0;
}
# Returns the version of the paths as soon as it differs from the given one, or when the time is over. pmxcfs sends no
# events, and asking it is expensive, so they are read only if it has written to its log, or after EVERY seconds
# (docs/dev/facts/proxmox.md#noticing-changes).
sub watch {
  my ($log, $left, $every, $known, @paths) = @_;
  my $is_precise = eval { require Time::HiRes };
  my ($tick, $age, $last) = ($every > 2 ? 2 : 0.4, $every, 0);
  while (1) {
    alarm $seconds;
    my $written = $is_precise && (Time::HiRes::stat($log))[9];
    if (!$written || $written != $last || $age >= $every) {
      my $version = join "\0", map { content(m{/\z} ? "list" : "read", $_) } @paths;
      return (0, $version) if $version ne $known;
      ($age, $last) = (0, $written);
    }
    return (0, $known) if $left <= 0;
    $tick = 0.4 if $left < $tick;
    select undef, undef, undef, $tick;
    ($left, $age) = ($left - $tick, $age + $tick);
  }
}
$| = 1;
while (<STDIN>) {
  chomp;
  my ($verb, @arguments) = split / /;
  $_ = pack "H*", $_ for @arguments;
  alarm $seconds;
  my ($errno, $content) = $verb eq "watch" ? watch(@arguments) : content($verb, @arguments);
  alarm 0;
  print "$errno ", unpack("H*", $content // ""), "\n";
}
