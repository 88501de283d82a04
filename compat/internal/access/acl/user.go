package acl

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"maps"
	"slices"
	"strings"

	"tercet.dev/tercet/compat/internal/commands/command"
)

// DefaultName is the name of the user for connections that have not authenticated.
const DefaultName = "default"

// A User is a Valkey ACL user. It is immutable.
type User struct {
	Name    string
	Enabled bool
	// NoPassword accepts any password.
	NoPassword bool
	// passwords are SHA-256 in hex.
	passwords []string
	// selectors[0] holds the root permissions. The others come from rules in parentheses.
	selectors []selector
}

type selector struct {
	commands []uint64
	// firstArgs maps an otherwise denied command to the values of its first argument with which it is allowed, as in the rule +select|0.
	// Its slices are never changed in place.
	firstArgs map[command.ID][]string
	// future is set if the rules start from +@all, which also allows commands added in later releases.
	future bool
	// rules are the command rules applied after the initial +@all or -@all, in order.
	rules                []string
	allKeys, allChannels bool
	keys                 []keyPattern
	channels             []string
}

type keyPattern struct {
	pattern     string
	read, write bool
}

// String returns the pattern as a rule.
func (k keyPattern) String() string {
	switch {
	case k.read && k.write:
		return "~" + k.pattern
	case k.read:
		return "%R~" + k.pattern
	}
	return "%W~" + k.pattern
}

// NewUser returns a user that is off and may do nothing.
func NewUser(name string) *User {
	return &User{Name: name, selectors: []selector{newSelector()}}
}

// Open returns the default user of a server without any configuration: on, without password, allowed everything.
func Open() *User {
	u, err := NewUser(DefaultName).Set("on", "nopass", "allkeys", "allchannels", "allcommands")
	if err != nil {
		panic(err)
	}
	return u
}

func newSelector() selector {
	return selector{commands: make([]uint64, (command.Count()+63)/64)}
}

func (s *selector) clone() selector {
	c := *s
	c.commands = slices.Clone(s.commands)
	c.firstArgs = maps.Clone(s.firstArgs)
	c.rules = slices.Clone(s.rules)
	c.keys = slices.Clone(s.keys)
	c.channels = slices.Clone(s.channels)
	return c
}

func (u *User) clone() *User {
	c := *u
	c.passwords = slices.Clone(u.passwords)
	c.selectors = make([]selector, len(u.selectors))
	for i := range u.selectors {
		c.selectors[i] = u.selectors[i].clone()
	}
	return &c
}

// RuleError reports an invalid rule, with Valkey's error text.
type RuleError struct{ Rule, Text string }

// Error implements error.
func (e *RuleError) Error() string {
	return "Error in ACL SETUSER modifier '" + e.Rule + "': " + e.Text
}

// UnmatchedError is a selector whose parenthesis is not closed.
type UnmatchedError struct{ Rule string }

// Error implements error.
func (e *UnmatchedError) Error() string {
	return "Unmatched parenthesis in acl selector starting at '" + e.Rule + "'."
}

type ruleText string

func (t ruleText) Error() string { return string(t) }

const (
	errSyntax   ruleText = "Syntax error"
	errUnknown  ruleText = "Unknown command or category name in ACL"
	errFirstArg ruleText = "Allowing first-arg of a subcommand is not supported"
	errPassword ruleText = "The password you are trying to remove from the user does not exist"
	errHash     ruleText = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
	errAllKeys  ruleText = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try 'resetkeys' to start with an empty list of patterns"
	errAllChans ruleText = "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try 'resetchannels' to start with an empty list of channels"
)

// Set returns a copy of the user with the rules applied in order. The first invalid rule gives a
// *RuleError or *UnmatchedError. A selector in parentheses may span several arguments.
func (u *User) Set(rules ...string) (*User, error) {
	c := u.clone()
	merged, err := mergeSelectors(rules)
	if err != nil {
		return nil, err
	}
	for _, rule := range merged {
		if err := c.set(rule); err != nil {
			return nil, &RuleError{rule, err.Error()}
		}
	}
	return c, nil
}

func mergeSelectors(rules []string) ([]string, error) {
	var out []string
	for i := 0; i < len(rules); i++ {
		rule := rules[i]
		if !strings.HasPrefix(rule, "(") || strings.HasSuffix(rule, ")") {
			out = append(out, rule)
			continue
		}
		begin := i
		for i++; ; i++ {
			if i == len(rules) {
				return nil, &UnmatchedError{rules[begin]}
			}
			rule += " " + rules[i]
			if strings.HasSuffix(rules[i], ")") {
				break
			}
		}
		out = append(out, rule)
	}
	return out, nil
}

// HashPassword returns a password as it is stored.
func HashPassword(password string) string {
	sum := sha256.Sum256([]byte(password))
	return hex.EncodeToString(sum[:])
}

func validHash(s string) bool { return len(s) == 64 && strings.Trim(s, "0123456789abcdef") == "" }

func (u *User) set(rule string) error {
	switch command.Lower(rule) {
	case "":
		return errSyntax
	case "on":
		u.Enabled = true
	case "off":
		u.Enabled = false
	case "nopass":
		u.NoPassword, u.passwords = true, nil
	case "resetpass":
		u.NoPassword, u.passwords = false, nil
	case "sanitize-payload", "skip-sanitize-payload": // these ACL rules affect only RESTORE, which Tercet does not have
	case "clearselectors":
		u.selectors = u.selectors[:1]
	case "reset":
		*u = *NewUser(u.Name)
	default:
		return u.setPrefixed(rule)
	}
	return nil
}

// setPrefixed applies a rule that its first character identifies: a password, a password hash or a selector in parentheses. Any other
// rule changes the user's root permissions.
func (u *User) setPrefixed(rule string) error {
	switch rule[0] {
	case '>':
		u.addPassword(HashPassword(rule[1:]))
		return nil
	case '#':
		if !validHash(rule[1:]) {
			return errHash
		}
		u.addPassword(rule[1:])
		return nil
	case '<', '!':
		hash := rule[1:]
		if rule[0] == '<' {
			hash = HashPassword(hash)
		} else if !validHash(hash) {
			return errHash
		}
		i := slices.Index(u.passwords, hash)
		if i < 0 {
			return errPassword
		}
		u.passwords = slices.Delete(u.passwords, i, i+1)
		return nil
	case '(':
		s := newSelector()
		for word := range strings.FieldsSeq(strings.TrimSuffix(rule[1:], ")")) {
			if strings.ContainsAny(word, "()") {
				return errSyntax // a nested parenthesis would be ambiguous
			}
			if err := s.set(word); err != nil {
				return err
			}
		}
		u.selectors = append(u.selectors, s)
		return nil
	}
	return u.selectors[0].set(rule)
}

func (u *User) addPassword(hash string) {
	u.NoPassword = false
	if !slices.Contains(u.passwords, hash) {
		u.passwords = append(u.passwords, hash)
	}
}

func (s *selector) set(rule string) error {
	switch word := command.Lower(rule); {
	case word == "":
		return errSyntax
	case word == "allkeys", word == "~*":
		s.allKeys, s.keys = true, nil
	case word == "resetkeys":
		s.allKeys, s.keys = false, nil
	case word == "allchannels", word == "&*":
		s.allChannels, s.channels = true, nil
	case word == "resetchannels":
		s.allChannels, s.channels = false, nil
	case word == "allcommands", word == "+@all":
		s.future, s.rules, s.firstArgs = true, nil, nil
		for i := range s.commands {
			s.commands[i] = ^uint64(0)
		}
	case word == "nocommands", word == "-@all":
		s.future, s.rules, s.firstArgs = false, nil, nil
		clear(s.commands)
	case rule[0] == '~' || rule[0] == '%':
		return s.addKeys(rule)
	case rule[0] == '&':
		if s.allChannels {
			return errAllChans
		}
		if !slices.Contains(s.channels, rule[1:]) {
			s.channels = append(s.channels, rule[1:])
		}
	case (rule[0] == '+' || rule[0] == '-') && len(rule) > 1:
		return s.setCommands(rule[0] == '+', word[1:])
	default:
		return errSyntax
	}
	return nil
}

// addKeys applies a ~pattern or %RW~pattern rule.
func (s *selector) addKeys(rule string) error {
	k := keyPattern{pattern: rule[1:], read: true, write: true}
	if rule[0] == '%' {
		flags, pattern, ok := strings.Cut(rule[1:], "~")
		if !ok || flags == "" || strings.Trim(flags, "rRwW") != "" {
			return errSyntax
		}
		k = keyPattern{pattern: pattern, read: strings.ContainsAny(flags, "rR"), write: strings.ContainsAny(flags, "wW")}
	}
	if s.allKeys {
		return errAllKeys
	}
	if k.pattern == "*" && k.read && k.write {
		s.allKeys, s.keys = true, nil
		return nil
	}
	for i := range s.keys {
		if s.keys[i].pattern == k.pattern {
			s.keys[i].read = s.keys[i].read || k.read
			s.keys[i].write = s.keys[i].write || k.write
			return nil
		}
	}
	s.keys = append(s.keys, k)
	return nil
}

// setCommands applies a + or - rule. what is a command, command|subcommand, command|first-argument or @category.
func (s *selector) setCommands(allow bool, what string) error {
	var list []command.ID
	if name, ok := strings.CutPrefix(what, "@"); ok {
		if list, ok = command.InCategory(name); !ok {
			return errUnknown
		}
	} else {
		list = command.WithSubcommands(what)
		if list == nil {
			if !allow {
				return errUnknown
			}
			if err := s.allowFirstArg(what); err != nil {
				return err
			}
		}
	}
	for _, id := range list {
		delete(s.firstArgs, id)
		if allow {
			s.commands[id/64] |= 1 << (id % 64)
		} else {
			s.commands[id/64] &^= 1 << (id % 64)
		}
	}
	// A rule replaces the earlier ones about the same name and its subcommands.
	s.rules = slices.DeleteFunc(s.rules, func(old string) bool {
		return old[1:] == what || strings.HasPrefix(old[1:], what+"|")
	})
	sign := "-"
	if allow {
		sign = "+"
	}
	s.rules = append(s.rules, sign+what)
	return nil
}

// allowFirstArg applies +command|first-argument, for a command without subcommands.
func (s *selector) allowFirstArg(what string) error {
	i := strings.LastIndexByte(what, '|')
	if i < 0 {
		return errUnknown
	}
	name, arg := what[:i], what[i+1:]
	list := command.WithSubcommands(name)
	switch {
	case len(list) != 1:
		return errUnknown
	case strings.Contains(name, "|"):
		return errFirstArg
	case arg == "":
		return errSyntax
	}
	if s.firstArgs == nil {
		s.firstArgs = map[command.ID][]string{}
	}
	s.firstArgs[list[0]] = append(slices.Clip(s.firstArgs[list[0]]), arg)
	return nil
}

// Authenticate reports whether the user is enabled and accepts the password.
func (u *User) Authenticate(password string) bool {
	if !u.Enabled {
		return false
	}
	if u.NoPassword {
		return true
	}
	hash, ok := []byte(HashPassword(password)), 0
	for _, p := range u.passwords {
		ok |= subtle.ConstantTimeCompare(hash, []byte(p))
	}
	return ok == 1
}

// Verdict is the result of a permission check: Allowed, or the kind of permission that is missing.
type Verdict uint8

// The results of a permission check.
const (
	Allowed Verdict = iota
	DeniedCommand
	DeniedKey
	DeniedChannel
)

// String returns the reason as ACL LOG shows it.
func (v Verdict) String() string {
	return [...]string{"allowed", "command", "key", "channel"}[v]
}

// Access describes a command and the keys and channels that it uses.
type Access struct {
	Command command.ID
	Args    [][]byte
	Keys    []command.KeyUse
	// Args[ChannelsFrom:ChannelsTo] are channels. If Literal is set they are patterns, which must equal one of the user's patterns.
	ChannelsFrom, ChannelsTo int
	Literal                  bool
}

// Check reports whether the user may run the command. object is the index of the denied key or channel in a.Args.
func (u *User) Check(a *Access) (v Verdict, object int) {
	v = DeniedCommand
	for i := range u.selectors {
		got, at := u.selectors[i].check(a)
		if got == Allowed {
			return Allowed, 0
		}
		if got > v || i == 0 {
			v, object = got, at
		}
	}
	return v, object
}

func (s *selector) check(a *Access) (Verdict, int) {
	if s.commands[a.Command/64]&(1<<(a.Command%64)) == 0 && !s.firstArg(a) {
		return DeniedCommand, 0
	}
	if !s.allKeys {
		for _, k := range a.Keys {
			if k.Flags != "not_key" && !s.key(string(a.Args[k.Index]), k.Read, k.Write) {
				return DeniedKey, k.Index
			}
		}
	}
	if !s.allChannels {
		for i := a.ChannelsFrom; i < a.ChannelsTo; i++ {
			if !s.channel(string(a.Args[i]), a.Literal) {
				return DeniedChannel, i
			}
		}
	}
	return Allowed, 0
}

// firstArg reports whether a rule allows the command with its first argument. The whole argument is compared, zero bytes included.
func (s *selector) firstArg(a *Access) bool {
	return len(a.Args) > 1 && slices.ContainsFunc(s.firstArgs[a.Command], func(arg string) bool {
		return len(arg) == len(a.Args[1]) && command.Is(a.Args[1], arg)
	})
}

func (s *selector) key(key string, read, write bool) bool {
	for i := range s.keys {
		k := &s.keys[i]
		if (!read || k.read) && (!write || k.write) && Match(k.pattern, key) {
			return true
		}
	}
	return false
}

// channel reports whether name matches one of the selector's channel patterns or, with literal, equals one.
func (s *selector) channel(name string, literal bool) bool {
	if literal {
		return slices.Contains(s.channels, name)
	}
	return slices.ContainsFunc(s.channels, func(p string) bool { return Match(p, name) })
}

// AllKeys reports whether the user has access to every key. Commands that act on the whole keyspace require that.
func (u *User) AllKeys() bool { return u.selectors[0].allKeys }

// Unrestricted reports whether the user has every key, channel and command.
func (u *User) Unrestricted() bool {
	s := &u.selectors[0]
	return s.allKeys && s.allChannels && s.future && !slices.ContainsFunc(s.rules, func(rule string) bool { return rule[0] == '-' })
}

// MayRead reports whether the user may read the key. SCAN and KEYS list only such keys.
func (u *User) MayRead(key string) bool {
	for i := range u.selectors {
		if s := &u.selectors[i]; s.allKeys || s.key(key, true, false) {
			return true
		}
	}
	return false
}

// MayReceive reports whether the user may subscribe to the channel or, with literal, to the pattern.
func (u *User) MayReceive(channel string, literal bool) bool {
	for i := range u.selectors {
		if s := &u.selectors[i]; s.allChannels || s.channel(channel, literal) {
			return true
		}
	}
	return false
}

// Permissions are the rules of one selector, in Valkey's ACL syntax.
type Permissions struct{ Commands, Keys, Channels string }

func (s *selector) permissions() Permissions {
	var p Permissions
	p.Commands = "-@all"
	if s.future {
		p.Commands = "+@all"
	}
	if len(s.rules) > 0 {
		p.Commands += " " + strings.Join(s.rules, " ")
	}
	if s.allKeys {
		p.Keys = "~*"
	} else {
		words := make([]string, len(s.keys))
		for i, k := range s.keys {
			words[i] = k.String()
		}
		p.Keys = strings.Join(words, " ")
	}
	if s.allChannels {
		p.Channels = "&*"
	} else if len(s.channels) > 0 {
		p.Channels = "&" + strings.Join(s.channels, " &")
	}
	return p
}

func (p Permissions) rules() string {
	words := make([]string, 0, 4)
	if p.Keys != "" {
		words = append(words, p.Keys)
	}
	if p.Channels != "&*" {
		words = append(words, "resetchannels")
	}
	if p.Channels != "" {
		words = append(words, p.Channels)
	}
	return strings.Join(append(words, p.Commands), " ")
}

// Flags returns the user's flags as ACL GETUSER shows them: "on" or "off", and "nopass" if any password is accepted.
func (u *User) Flags() []string {
	flags := []string{"off"}
	if u.Enabled {
		flags[0] = "on"
	}
	if u.NoPassword {
		flags = append(flags, "nopass")
	}
	return flags
}

// Passwords lists the hashes of the passwords.
func (u *User) Passwords() []string { return u.passwords }

// Permissions returns the user's own permissions and those of the further selectors.
func (u *User) Permissions() (own Permissions, selectors []Permissions) {
	for i := range u.selectors[1:] {
		selectors = append(selectors, u.selectors[i+1].permissions())
	}
	return u.selectors[0].permissions(), selectors
}

// Rules returns one line of rules that, passed to Set, recreate this user from NewUser.
func (u *User) Rules() string {
	words := u.Flags()
	for _, p := range u.passwords {
		words = append(words, "#"+p)
	}
	own, selectors := u.Permissions()
	words = append(words, own.rules())
	for _, s := range selectors {
		words = append(words, "("+s.rules()+")")
	}
	return strings.Join(words, " ")
}
