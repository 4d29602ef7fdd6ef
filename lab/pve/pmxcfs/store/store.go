// Package store keeps the tree in config.db, an SQLite database with Proxmox's own table.
package store

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	_ "modernc.org/sqlite" // the driver

	"tailmox.lab/pve/pmxcfs/tree"
)

// Store is an open config.db. Save is for one caller at a time.
type Store struct {
	db   *sql.DB
	path string
}

// The types of directory entries as in <dirent.h>, which the real table holds.
const (
	typeDir  = 4
	typeFile = 8
)

const schema = `CREATE TABLE IF NOT EXISTS tree (
  inode INTEGER PRIMARY KEY NOT NULL,
  parent INTEGER NOT NULL CHECK(typeof(parent)=='integer'),
  version INTEGER NOT NULL CHECK(typeof(version)=='integer'),
  writer INTEGER NOT NULL CHECK(typeof(writer)=='integer'),
  mtime INTEGER NOT NULL CHECK(typeof(mtime)=='integer'),
  type INTEGER NOT NULL CHECK(typeof(type)=='integer'),
  name TEXT NOT NULL,
  data BLOB)`

// busyTimeout bounds the wait for a backup's read lock.
const busyTimeout = 10 * time.Second

// Open opens or makes the database. created tells that there was none.
func Open(path string) (store *Store, created bool, err error) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	switch {
	case err == nil:
		created = true
		err = file.Close()
	case errors.Is(err, fs.ErrExist):
		err = nil
	}
	if err != nil {
		return nil, false, err
	}
	// synchronous NORMAL, as the real program (database.c): what a writer was told is not on disk yet. A power cut takes
	// the last changes, and of a database that is new all of it.
	source := fmt.Sprintf("file:%s?_pragma=busy_timeout(%d)&_pragma=journal_mode(WAL)&_pragma=synchronous(NORMAL)&_txlock=immediate",
		path, busyTimeout.Milliseconds())
	db, err := sql.Open("sqlite", source)
	if err != nil {
		return nil, false, err
	}
	db.SetMaxOpenConns(1)
	if _, err := db.Exec(schema); err != nil {
		return nil, false, errors.Join(fmt.Errorf("open database '%s': %w", path, err), db.Close())
	}
	return &Store{db: db, path: path}, created, nil
}

// Close folds the log into the database file.
func (s *Store) Close() error { return s.db.Close() }

// LoseLocks gives up what SQLite has locked since it opened the database. The real program loses it when it goes into the
// background, since a child has none of its parent's locks; a program of SQLite's that opens the database then takes
// itself for the only one (docs/dev/facts/proxmox.md#the-database). Closing any descriptor of a file gives up all locks that
// the process has on it (fcntl_locking(2)).
func (s *Store) LoseLocks() error {
	for _, path := range []string{s.path, s.path + "-shm"} {
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		if err := file.Close(); err != nil {
			return err
		}
	}
	return nil
}

// Load reads the whole tree.
func (s *Store) Load() ([]tree.Entry, error) {
	rows, err := s.db.Query("SELECT inode, parent, version, writer, mtime, type, name, data FROM tree")
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	var entries []tree.Entry
	for rows.Next() {
		var entry tree.Entry
		var kind int
		err := rows.Scan(&entry.Inode, &entry.Parent, &entry.Version, &entry.Writer, &entry.Mtime, &kind,
			&entry.Name, &entry.Data)
		if err != nil {
			return nil, err
		}
		entry.Dir = kind == typeDir
		if entry.Inode == tree.RootInode {
			entry.Name, entry.Dir = "", true
		}
		entries = append(entries, entry)
	}
	return entries, rows.Err()
}

// Save writes changed rows in one transaction.
func (s *Store) Save(put []tree.Entry, remove []uint64) error {
	return s.transaction(func(tx *sql.Tx) error {
		for _, inode := range remove {
			if _, err := tx.Exec("DELETE FROM tree WHERE inode = ?", inode); err != nil {
				return err
			}
		}
		return write(tx, put)
	})
}

// Replace puts a whole new tree in place of the old one, in one transaction.
func (s *Store) Replace(entries []tree.Entry) error {
	return s.transaction(func(tx *sql.Tx) error {
		if _, err := tx.Exec("DELETE FROM tree"); err != nil {
			return err
		}
		return write(tx, entries)
	})
}

func (s *Store) transaction(body func(tx *sql.Tx) error) error {
	tx, err := s.db.BeginTx(context.Background(), nil)
	if err != nil {
		return err
	}
	if err := body(tx); err != nil {
		return errors.Join(err, tx.Rollback())
	}
	return tx.Commit()
}

func write(tx *sql.Tx, entries []tree.Entry) error {
	for _, entry := range entries {
		kind, name, data := typeFile, entry.Name, entry.Data
		if entry.Dir {
			kind, data = typeDir, nil
		}
		if entry.Inode == tree.RootInode {
			kind, name = typeFile, "__version__"
		}
		_, err := tx.Exec("INSERT OR REPLACE INTO tree VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
			entry.Inode, entry.Parent, entry.Version, entry.Writer, entry.Mtime, kind, name, data)
		if err != nil {
			return err
		}
	}
	return nil
}
