package acl

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"unicode"
)

// Store holds the users by name. There is always one named default.
type Store struct {
	users atomic.Pointer[map[string]*User]
}

// NewStore returns a Store whose only user is the unrestricted default user; see Open.
func NewStore() *Store {
	s := new(Store)
	s.Replace(nil, false)
	return s
}

// Get returns the user of that name, nil for none.
func (s *Store) Get(name string) *User { return (*s.users.Load())[name] }

// Default returns the user for connections that have not authenticated.
func (s *Store) Default() *User { return s.Get(DefaultName) }

// All returns all users, sorted by name.
func (s *Store) All() []*User {
	return slices.SortedFunc(maps.Values(*s.users.Load()), func(a, b *User) int { return strings.Compare(a.Name, b.Name) })
}

// Replace replaces all users. If users has no default user, an unrestricted one is added, or a disabled one if closed is set and users is
// not empty.
func (s *Store) Replace(users []*User, closed bool) {
	m := make(map[string]*User, len(users)+1)
	for _, u := range users {
		m[u.Name] = u
	}
	if m[DefaultName] == nil {
		if closed && len(m) > 0 {
			m[DefaultName] = NewUser(DefaultName)
		} else {
			m[DefaultName] = Open()
		}
	}
	s.users.Store(&m)
}

// ValidName reports whether a user may have that name.
func ValidName(name string) bool { return name != "" && !HasBlanks(name) }

// HasBlanks reports whether word contains white space or a NUL byte. Such a word cannot be stored, because stored names and rules are
// separated by spaces.
func HasBlanks(word string) bool {
	return strings.ContainsFunc(word, func(r rune) bool { return r == 0 || unicode.IsSpace(r) })
}

// Parse reads users in Valkey's ACL file format: one `user NAME rule rule …` per line. It skips empty lines and those that begin with #.
func Parse(r io.Reader) ([]*User, error) {
	var users []*User
	seen := map[string]bool{}
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, 1<<20)
	for n := 1; lines.Scan(); n++ {
		line := strings.TrimSpace(lines.Text())
		if line == "" || line[0] == '#' {
			continue
		}
		words := strings.Fields(line)
		if words[0] != "user" || len(words) < 2 {
			return nil, fmt.Errorf("line %d: expected \"user NAME RULE...\"", n)
		}
		name := words[1]
		if !ValidName(name) {
			return nil, fmt.Errorf("line %d: %q is not a valid user name", n, name)
		}
		if seen[name] {
			return nil, fmt.Errorf("line %d: user %s is defined twice", n, name)
		}
		seen[name] = true
		u, err := NewUser(name).Set(words[2:]...)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", n, err)
		}
		users = append(users, u)
	}
	return users, lines.Err()
}
