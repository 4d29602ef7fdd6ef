#!/bin/sh
# Installs tailmox on this host, or updates it (docs/howto/install.md).
set -eu

# The project's public identity. It is filled in here and nowhere else (docs/dev/releasing.md).
url=''        # where the newest release and its apt repository are served
key=''        # the public key that releases are signed with: ssh-ed25519 AAAA...
# shellcheck disable=SC2034 # scripts/release.ts reads it.
maintainer='' # NAME <ADDRESS>, for the Debian package

USAGE="Usage: install.sh [--allow-downgrades] [DIRECTORY|URL]

In a clone of the repository, this builds tailmox and installs the package.
With a directory or URL, it installs the signed release that is there.

  --allow-downgrades    also install a version older than the installed one
  TAILMOX_KEY           the public key that the release is signed with
  npm_config_registry   the npm registry from which a build gets its tools"

main() {
  from='' older=''
  for word; do
    case $word in
      --allow-downgrades) older=$word ;;
      -h | --help) echo "$USAGE"; exit ;;
      -*) stop "There is no option $word. To list the options, run: sh $0 --help" ;;
      *) from=$word ;;
    esac
  done
  again="sh $0 --allow-downgrades${from:+ $from}"
  key=${TAILMOX_KEY:-$key}
  # dpkg sets DPKG_ROOT when it works on another root directory, and so do the tests.
  root=${DPKG_ROOT:-}
  case $0 in */*) clone=${0%/*} ;; *) clone=. ;; esac
  if [ "$from" ] || [ ! -e "$clone/scripts/package.ts" ]; then clone=''; fi
  from=${from:-$url}
  from=${from%/}

  [ "$clone$from" ] || stop "Name the directory or URL of the release: sh install.sh FOLDER|URL"
  [ "$clone$key" ] ||
    stop "Set the public key that the release is signed with: TAILMOX_KEY='ssh-ed25519 AAAA...' sh install.sh $from"
  [ "$(id -u)" = 0 ] || stop "Only root can install packages"
  command -v apt-get >/dev/null || stop "This script is for Proxmox VE hosts. For a workstation, see docs/howto/install.md"
  arch=$(dpkg --print-architecture)

  # /tmp is in memory from Debian 13 on, and a build needs several hundred MB.
  work=$(mktemp -d "${TMPDIR:-/var/tmp}/tailmox-install.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  trap 'exit 130' HUP INT TERM
  # apt reads the package as a user of its own.
  umask 022
  chmod 755 "$work"

  if [ "$clone" ]; then build_package; else fetch_package; fi
  install_package
  case $from in *://*)
    # tailmox is installed by now, so a failure here is only a warning.
    (outcome="tailmox is installed, but apt will not offer its updates."; add_repository) || true
    ;;
  esac
  say_what_is_next
}

outcome="Nothing was changed."
stop() { echo "$1. $outcome" >&2; exit 1; }

# Arguments: a URL and a file. apt's downloader is on every host, and knows the proxy that Proxmox is configured with.
download() {
  /usr/lib/apt/apt-helper -o APT::Sandbox::User=root download-file "$1" "$2" >"$work/download.log" 2>&1 && return
  cat "$work/download.log" >&2
  return 1
}

# Builds in a copy of the clone, so that the tools are gone afterwards and the clone stays as it is.
build_package() {
  clone=$(cd "$clone" && pwd)
  case $arch in
    amd64) bun=node_modules/@oven/bun-linux-x64 ;;
    arm64) bun=node_modules/@oven/bun-linux-aarch64 ;;
    *) stop "tailmox runs on amd64 and arm64, but this host is $arch" ;;
  esac
  # Bun needs the same CPU as tailmox, and would crash without a reason.
  sh "$clone/packaging/preinst" install || stop "tailmox cannot run on this host"
  [ "$(df --output=avail -BM "$work" | tr -dc 0-9)" -ge 700 ] ||
    stop "The build needs 700 MB in ${work%/*}. Free some space, or set TMPDIR to another directory"

  mkdir "$work/build"
  (cd "$clone" && cp -R docs packaging scripts src install.sh LICENSE ./*.md ./*.json "$work/build")
  registry=${npm_config_registry:-${NPM_CONFIG_REGISTRY:-https://registry.npmjs.org}}
  echo "Downloading Bun and the libraries into a temporary directory"
  locked_packages >"$work/packages"
  while read -r path version integrity; do fetch_locked "$path" "$version" "$integrity"; done <"$work/packages"
  "$work/build/$bun/bin/bun" --version >/dev/null ||
    stop "Bun does not start. If ${work%/*} is mounted with noexec, set TMPDIR to another directory"

  echo "Building the package"
  # With these settings Bun downloads nothing that is missing, and keeps its caches out of root's home.
  (cd "$work/build" && HOME=$work TMPDIR=$work "$bun/bin/bun" --no-install scripts/package.ts --host-only "$clone") ||
    stop "The build failed"
  for deb in "$work"/build/dist/*.deb; do :; done
}

# Prints the path, version and checksum of Bun, and of each package in package-lock.json that is for all platforms.
locked_packages() {
  awk -F '"' -v bun="$bun" '
    /^    "node_modules\// { path = $2; version = integrity = "none"; optional = 0 }
    /^      "version":/ { version = $4 }
    /^      "integrity":/ { integrity = $4 }
    /^      "optional": true/ { optional = 1 }
    /^    }/ && path { if (!optional || path == bun) print path, version, integrity; path = "" }
  ' "$clone/package-lock.json"
}

fetch_locked() {
  name=${1##*node_modules/}
  rm -f "$work/npm.tgz"
  download "${registry%/}/$name/-/${name##*/}-$2.tgz" "$work/npm.tgz" ||
    stop "$name $2 could not be downloaded. To use a mirror of the npm registry, set npm_config_registry to its URL"
  wanted=$(printf %s "${3#sha512-}" | base64 -d | od -An -v -tx1 | tr -d ' \n')
  [ "$(sha512sum <"$work/npm.tgz")" = "$wanted  -" ] ||
    stop "The download of $name $2 does not have the checksum in package-lock.json"
  mkdir -p "$work/build/$1"
  tar -xzf "$work/npm.tgz" -C "$work/build/$1" --strip-components=1 --no-same-owner --no-same-permissions ||
    stop "$name $2 could not be unpacked"
}

get() {
  case $from in
    *://*) download "$from/$1" "$work/$1" ;;
    *) cp "$from/$1" "$work/$1" ;;
  esac || stop "$from/$1 cannot be read"
}

get_sums() {
  command -v ssh-keygen >/dev/null ||
    stop "ssh-keygen is missing, so the signature cannot be checked. Install it: apt-get install openssh-client"
  get SHA256SUMS
  get SHA256SUMS.sig
  echo "tailmox $key" >"$work/signers"
  ssh-keygen -Y verify -f "$work/signers" -I tailmox -n file -s "$work/SHA256SUMS.sig" <"$work/SHA256SUMS" ||
    stop "SHA256SUMS is not signed by $key"
}

get_signed() {
  get "$1"
  grep -qxF "$(cd "$work" && sha256sum "$1")" "$work/SHA256SUMS" || stop "$1 is damaged, or not the one that was signed"
}

fetch_package() {
  get_sums
  deb=$(grep -o "tailmox_[^/]*_$arch\.deb$" "$work/SHA256SUMS") || stop "The release has no package for this CPU architecture"
  get_signed "$deb"
  deb=$work/$deb
  # The package checks the CPU itself, but apt would bury the reason among its own errors. Older packages have no check.
  dpkg-deb --control "$deb" "$work/control"
  [ ! -e "$work/control/preinst" ] || sh "$work/control/preinst" install || stop "tailmox cannot run on this host"
}

# apt runs without its repositories. Every Proxmox host has the dependencies, the enterprise repository fails without a
# subscription, and apt may prefer a repository's package of the same version to this file.
install_package() {
  offered=$(dpkg-deb --field "$deb" Version)
  installed=$(dpkg-query -W -f '${db:Status-Status} ${Version}' tailmox 2>/dev/null | sed -n 's/^installed //p')
  if [ "$installed" ] && [ -z "$older" ] && dpkg --compare-versions "$offered" lt "$installed"; then
    stop "tailmox $installed is installed, and $offered is older. To downgrade, run: $again"
  fi
  if [ "$(dpkg-query -W -f '${db:Status-Want}' tailmox 2>/dev/null)" = hold ]; then
    stop "The package tailmox is on hold. To release it, run: apt-mark unhold tailmox"
  fi
  # Other sources can have the same version, and apt would take them for what is installed.
  same=''
  [ "$offered" != "$installed" ] || same=--reinstall
  # shellcheck disable=SC2086 # Each is one option or empty.
  apt-get -o Dir::Etc::SourceList=/dev/null -o Dir::Etc::SourceParts=/dev/null -o DPkg::Lock::Timeout=300 \
    --no-remove install --yes $older $same "$deb"
}

# The release's signature vouches for the key of its apt repository, so the owner has to trust only one key.
add_repository() {
  sources=$root/etc/apt/sources.list.d/tailmox.sources
  keyring=$root/etc/apt/keyrings/tailmox.gpg
  [ -z "$clone" ] || get_sums
  grep -q '  tailmox\.gpg$' "$work/SHA256SUMS" || return 0
  # Installing an earlier release from its own URL must not end the updates.
  if [ -e "$sources" ] && ! grep -qxF "URIs: $from" "$sources"; then
    echo "$sources names another URL, and was left as it is."
    return
  fi
  get_signed tailmox.gpg

  # A source that does not work would make every apt-get update on this host fail.
  mkdir -p "$work/lists/partial" "$work/cache"
  source_for "$work/tailmox.gpg" >"$work/tailmox.sources"
  apt-get -qq --error-on=any -o "Dir::Etc::SourceList=$work/tailmox.sources" -o Dir::Etc::SourceParts=/dev/null \
    -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work/cache" update || stop "apt cannot use the repository at $from"

  install -D -m 644 "$work/tailmox.gpg" "$keyring" || stop "$keyring cannot be written"
  # An existing source stays, because the owner may have disabled it.
  [ ! -e "$sources" ] || return 0
  source_for "$keyring" >"$work/tailmox.sources"
  install -D -m 644 "$work/tailmox.sources" "$sources" || stop "$sources cannot be written"
  echo "Added $sources. Updates of tailmox will appear"
  echo "with all others, in apt and in Proxmox's web interface."
}

source_for() { printf 'Types: deb\nURIs: %s\nSuites: ./\nSigned-By: %s\n' "$from" "$1"; }

say_what_is_next() {
  echo
  if [ "$clone" ] && [ "$same" ]; then
    echo "Reinstalled tailmox $offered. For a newer one, run git pull first."
  else
    echo "Installed tailmox $offered."
  fi
  if [ ! -e "$root/etc/systemd/system/tailmox-config.timer" ]; then
    echo "Next: tailmox setup"
    return
  fi
  echo "The scripts and services of tailmox on this host are updated in the background."
  if [ "$older" ]; then
    echo "To go back on the whole cluster, repeat this on every node."
  else
    echo "To update the other nodes: tailmox upgrade --tailmox-only"
  fi
}

# Nothing runs before the last line has been read, so a truncated download does nothing.
main "$@"
