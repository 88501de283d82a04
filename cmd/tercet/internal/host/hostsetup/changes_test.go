package hostsetup

import (
	"os"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
)

func TestChangesLeaveOtherSettingsAlone(t *testing.T) {
	now := time.Now()
	all := bundle.Changes{
		At:   bundle.ChangeTimes{Keep: now, Recipient: now, Credentials: now},
		Keep: 3, Recipient: "age1new", OldRecipients: []string{"age1first", "age1second"},
		Credentials: "[default]\naws_access_key_id = id\naws_secret_access_key = a/b+c\n",
	}
	for _, c := range []struct{ name, env, credentials, wantEnv, wantCredentials string }{
		{
			name: "a host that has used its role",
			env:  "BACKUP_KEEP=\"7\"\nBACKUP_OPTIONS=\"--encrypt-to age1first --skip-if-recent 6h\"\nAWS_SHARED_CREDENTIALS_FILE=\"/dev/null\"\n",

			wantEnv:         "BACKUP_KEEP=\"3\"\nBACKUP_OPTIONS=\"--encrypt-to age1new --skip-if-recent 6h\"\nAWS_SHARED_CREDENTIALS_FILE=\"FILE\"\n",
			wantCredentials: all.Credentials,
		},
		{
			name: "edited files",
			env: "# BACKUP_KEEP=1\n BACKUP_KEEP = 30\nBACKUP_OPTIONS=--rate 1MiB --encrypt-to=age1second --encrypt-to age1firstmine\n" +
				"AWS_PROFILE=timer\nAWS_ACCESS_KEY_ID=old",
			credentials: "[default]\naws_access_key_id=other\n[timer]\n# mine\nAWS_ACCESS_KEY_ID: old\nregion=x\n[last]\naws_secret_access_key=other",

			wantEnv: "# BACKUP_KEEP=1\nBACKUP_KEEP=\"3\"\nBACKUP_OPTIONS=\"--encrypt-to age1new --rate 1MiB --encrypt-to age1firstmine\"\n" +
				"AWS_PROFILE=timer\nAWS_ACCESS_KEY_ID=\"id\"\nAWS_SHARED_CREDENTIALS_FILE=\"FILE\"\n",
			wantCredentials: "[default]\naws_access_key_id=other\n[timer]\n# mine\naws_access_key_id = id\nregion=x\n" +
				"aws_secret_access_key = a/b+c\n[last]\naws_secret_access_key=other\n",
		},
	} {
		h, _ := InDirectory(t.TempDir(), t.Logf)
		env, credentials := h.path(environmentName), h.path(credentialsName)
		os.WriteFile(env, []byte(c.env), 0o600)
		if c.credentials != "" {
			os.WriteFile(credentials, []byte(c.credentials), 0o600)
		}
		r, _ := h.readRecord()
		if err := h.applyChanges(all.Since(r.Applied), r); err != nil {
			t.Fatal(err)
		}
		if got := strings.ReplaceAll(read(env), credentials, "FILE"); got != c.wantEnv || read(credentials) != c.wantCredentials {
			t.Errorf("%s:\n%s\n%s", c.name, got, read(credentials))
		}
		r, _ = h.readRecord()
		if _, unedited := r.unedited(env); unedited || all.Since(r.Applied).Any() {
			t.Errorf("%s: the user's file counts as setup's, or the changes would be applied again", c.name)
		}
	}
}

func TestOlderChangesAreNotAppliedOrRecorded(t *testing.T) {
	early, late := time.Unix(1, 0), time.Unix(2, 0)
	applied := bundle.ChangeTimes{Keep: late, Credentials: early}
	got := bundle.Changes{At: bundle.ChangeTimes{Keep: early, Recipient: early, Credentials: late}, Keep: 1, Recipient: "age1"}.Since(applied)
	if got.Keep != 0 || got.Recipient == "" || got.At != (bundle.ChangeTimes{Keep: late, Recipient: early, Credentials: early}) {
		t.Errorf("%+v", got)
	}
}

func FuzzSetVariable(f *testing.F) {
	f.Add("a \"b\"\nB=x", "$1 \\")
	f.Fuzz(func(t *testing.T, other, value string) {
		if !utf8.ValidString(other+" "+value) || strings.Contains(other+value, "\x00") {
			return
		}
		text := setVariable(formatEnvironment([]string{"A=" + other, "B=old"}), "B", value)
		if variable(text, "A") != other || variable(text, "B") != value {
			t.Errorf("%q", text)
		}
	})
}
