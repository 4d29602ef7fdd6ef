use strict;
my ($root, @wanted) = @ARGV;
-e "$root/.members" or -e "$root/storage.cfg" or die "$root is not there\n";
my $all = "";
for my $path (map { m{/$} ? map { s{^\Q$root\E/}{}r } glob("$root/$_*") : $_ } @wanted) {
  next unless -f "$root/$path";
  open(my $file, "<", "$root/$path") or die "$path: $!\n";
  local $/;
  $all .= unpack("H*", <$file> // "") . " $path\n";
}
print $all;
