package dropin

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"tercet.dev/tercet/internal/input/userfile"
)

// user turns a directive into a line of an ACL file, which has only the hashes of passwords.
func (p *parser) user(d directive) error {
	if len(d.values) == 0 || d.values[0] == "" {
		return errors.New("want a name and rules, such as: app on >PASSWORD ~* +@all")
	}
	if d.file != "" && userfile.Variable(strings.Join(d.values, " ")) != "" {
		return errors.New("variables are not expanded in a file; write the value, or pass the user as the option --user")
	}
	words := slices.Clone(d.values)
	for i, word := range words {
		if password, ok := strings.CutPrefix(word, ">"); ok && i > 0 {
			if password == "" {
				return errors.New("the password is empty; is a variable not set?")
			}
			words[i] = passwordRule(password)
		}
	}
	if strings.ContainsFunc(words[0], unicode.IsSpace) || strings.ContainsAny(strings.Join(words, ""), "\r\n") {
		return errors.New("want the name and each rule as separate words")
	}
	p.Users = append(p.Users, "user "+strings.Join(words, " "))
	return nil
}

func passwordRule(password string) string { return fmt.Sprintf("#%x", sha256.Sum256([]byte(password))) }

// ACL returns an ACL file with Users. Unless they include the user default, that has the password of requirepass.
func (o *Options) ACL() string {
	lines := o.Users
	if !slices.ContainsFunc(lines, func(line string) bool { return strings.HasPrefix(line+" ", "user default ") }) {
		lines = append(slices.Clip(lines), "user default on "+passwordRule(o.Password)+" ~* &* +@all")
	}
	return strings.Join(lines, "\n") + "\n"
}
