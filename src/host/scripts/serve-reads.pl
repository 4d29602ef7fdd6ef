# Answers each line "read PATH" or "list PATH" with a line "ERRNO CONTENT". The path and the content are hexadecimal.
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
  open my $file, "<", $path or return $! + 0;
  my ($text, $count) = "";
  1 while $count = sysread $file, $text, 65536, length $text;
  return defined $count ? (0, $text) : $! + 0;
}
$| = 1;
while (<STDIN>) {
  my ($verb, $path) = split;
  alarm $seconds;
  my ($errno, $content) = content($verb, pack "H*", $path);
  alarm 0;
  print "$errno ", unpack("H*", $content // ""), "\n";
}
