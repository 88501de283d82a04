package hostsetup

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/internal/input/userfile"
)

// applyChanges sets the values of `tercet cluster change` in the timer's files, and leaves their other lines alone.
func (h *Host) applyChanges(c bundle.Changes, r *record) error {
	if !c.Any() {
		return nil
	}
	text, err := userfile.Read(h.path(environmentName))
	if err != nil {
		return err
	}
	env, err := h.changeEnvironment(string(text), c, r)
	if err != nil {
		return err
	}
	if err := h.rewrite(h.path(environmentName), env, r); err != nil {
		return err
	}
	r.Applied = c.At
	return h.writeRecord(r)
}

func (h *Host) changeEnvironment(env string, c bundle.Changes, r *record) (string, error) {
	if c.Keep != 0 {
		env = setVariable(env, keepVariable, fmt.Sprint(c.Keep))
		h.note("the timer now keeps %d backups", c.Keep)
	}
	if c.Recipient != "" {
		env = setVariable(env, "BACKUP_OPTIONS", replaceRecipients(variable(env, "BACKUP_OPTIONS"), c))
		h.note("the timer now encrypts to %s", c.Recipient)
	}
	if c.Credentials == "" {
		return env, nil
	}
	path := h.path(credentialsName)
	text, err := userfile.Read(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	credentials, profile := string(text), cmp.Or(variable(env, "AWS_PROFILE"), "default")
	for _, m := range accessKeyLine.FindAllStringSubmatch(c.Credentials, -1) {
		credentials = setInProfile(credentials, profile, m[1], m[2])
		if name := strings.ToUpper(m[1]); variable(env, name) != "" { // the SDK prefers the variable to the file
			env = setVariable(env, name, m[2])
		}
	}
	h.note("the timer now uses the new access key")
	return setVariable(env, "AWS_SHARED_CREDENTIALS_FILE", path), h.rewrite(path, credentials, r)
}

// replaceRecipients returns options of `tercet backup create` with the new key in place of the directory's earlier ones.
// Recipients that the user has added stay.
func replaceRecipients(options string, c bundle.Changes) string {
	for _, key := range append([]string{c.Recipient}, c.OldRecipients...) {
		options = regexp.MustCompile(`\s*--encrypt-to(=|\s+)`+regexp.QuoteMeta(key)+`\b`).ReplaceAllString(options, "")
	}
	return strings.TrimSpace("--encrypt-to " + c.Recipient + " " + strings.TrimSpace(options))
}

var accessKeyLine = regexp.MustCompile(`(?m)^(aws_access_key_id|aws_secret_access_key) = (\S+)$`)

// setInProfile sets a value in one profile of an AWS credentials file.
func setInProfile(text, profile, name, value string) string {
	lines := slices.Collect(strings.Lines(withFinalNewline(text)))
	start := slices.IndexFunc(lines, func(line string) bool { return strings.HasPrefix(strings.TrimSpace(line), "["+profile+"]") })
	if start < 0 {
		start, lines = len(lines), append(lines, "["+profile+"]\n")
	}
	end := start + 1
	for ; end < len(lines) && !strings.HasPrefix(strings.TrimSpace(lines[end]), "["); end++ {
		key, _, _ := strings.Cut(strings.ReplaceAll(lines[end], ":", "="), "=")
		if strings.EqualFold(strings.TrimSpace(key), name) {
			lines = slices.Delete(lines, end, end+1)
			break
		}
	}
	return strings.Join(slices.Insert(lines, end, name+" = "+value+"\n"), "")
}
