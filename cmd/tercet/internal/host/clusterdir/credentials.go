package clusterdir

import (
	"fmt"
	"os"
	"regexp"
	"strings"

	"github.com/aws/aws-sdk-go-v2/config"

	"tercet.dev/tercet/internal/input/userfile"
)

// credentialLine matches a line of an AWS credentials file, or of a file with the equivalent variables.
var credentialLine = regexp.MustCompile(`(?im)^[\pZ\t]*(?:export )?(aws_\w+)[\pZ\t]*[=:][\pZ\t]*["']?([^\s\pZ"']+)`)

// readCredentials returns a credentials file with nothing but the one access key of the user's file.
func readCredentials(file string) (string, error) {
	if file == "" {
		return "", nil
	}
	text, err := userfile.Read(file)
	if err != nil {
		return "", fmt.Errorf("--backup-credentials: %w", err)
	}
	values := map[string][]string{}
	for _, match := range credentialLine.FindAllStringSubmatch(string(text), -1) {
		name := strings.ToLower(match[1])
		values[name] = append(values[name], match[2])
	}
	given, _ := os.Stat(file)
	own, _ := os.Stat(config.DefaultSharedCredentialsFilename())
	id, secret := values["aws_access_key_id"], values["aws_secret_access_key"]
	var problem string
	switch {
	case os.SameFile(given, own):
		problem = "these are your own credentials; create a key that can reach only the backups"
	case len(id) != 1 || len(secret) != 1:
		problem = "want exactly one line `aws_access_key_id = …` and one line `aws_secret_access_key = …`"
	case values["aws_session_token"] != nil:
		problem = "credentials with a session token expire; use a permanent key, or the hosts' role"
	default:
		return fmt.Sprintf("[default]\naws_access_key_id = %s\naws_secret_access_key = %s\n", id[0], secret[0]), nil
	}
	return "", fmt.Errorf("--backup-credentials %s: %s", file, problem)
}
