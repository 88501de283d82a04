package gateway

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/valkey-io/valkey-go"
)

// IAM generates ElastiCache authentication tokens from AWS credentials. A token is a SigV4-presigned URL without its scheme, valid for 15
// minutes. The service closes a connection 12 hours after its last login, so connections log in again well before that (ElastiCache user
// guide, "Authenticating with IAM"). IAM is safe for concurrent use.
type IAM struct {
	// Cache is the replication group's id or the serverless cache's name, not its endpoint.
	Cache string
	// User is the ElastiCache user, whose name equals its id.
	User string
	// Region is the cache's AWS region.
	Region string
	// Serverless adds the resource type that tokens for serverless caches require.
	Serverless bool
	// Credentials is where the AWS credentials come from.
	Credentials aws.CredentialsProvider
	// Now is the clock; nil is time.Now.
	Now func() time.Time

	relogin time.Duration // overrides iamRelogin in tests
}

// Token lifetime and renewal intervals.
const (
	iamTokenLife = 15 * time.Minute
	iamRelogin   = 10 * time.Hour // ElastiCache closes a connection after 12 hours
	iamRetry     = time.Minute    // retry interval when AWS credentials are unavailable
	emptySHA256  = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
)

// NewIAM loads AWS credentials from the SDK's default chain: environment, shared files, container, instance or web identity.
func NewIAM(ctx context.Context, cache, user, region string, serverless bool) (*IAM, error) {
	cfg, err := config.LoadDefaultConfig(ctx, config.WithRegion(region))
	if err != nil {
		return nil, fmt.Errorf("AWS configuration: %w", err)
	}
	if cfg.Region == "" {
		return nil, fmt.Errorf("no AWS region: set --iam-region or AWS_REGION")
	}
	return &IAM{Cache: cache, User: user, Region: cfg.Region, Serverless: serverless, Credentials: cfg.Credentials}, nil
}

func (i *IAM) now() time.Time {
	if i.Now != nil {
		return i.Now()
	}
	return time.Now()
}

// Token returns a password that is valid for the next 15 minutes.
func (i *IAM) Token(ctx context.Context) (string, error) {
	creds, err := i.Credentials.Retrieve(ctx)
	if err != nil {
		return "", fmt.Errorf("AWS credentials: %w; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY or AWS_PROFILE, or give this machine, task or pod a role", err)
	}
	query := url.Values{"Action": {"connect"}, "User": {i.User}, "X-Amz-Expires": {fmt.Sprint(int(iamTokenLife / time.Second))}}
	if i.Serverless {
		query.Set("ResourceType", "ServerlessCache")
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+strings.ToLower(i.Cache)+"/?"+query.Encode(), nil)
	if err != nil {
		return "", err
	}
	signed, _, err := v4.NewSigner().PresignHTTP(ctx, creds, req, emptySHA256, "elasticache", i.Region, i.now().UTC())
	if err != nil {
		return "", fmt.Errorf("cannot sign: %w", err)
	}
	return strings.TrimPrefix(signed, "http://"), nil
}

// loginAgain returns the interval at which a connection logs in again.
func (i *IAM) loginAgain() time.Duration { return cmp.Or(i.relogin, iamRelogin) }

// credentials is the client library's callback for each login.
func (i *IAM) credentials(about valkey.AuthCredentialsContext) (valkey.AuthCredentials, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	token, err := i.Token(ctx)
	if at, ok := about.Address.(connAddr); err != nil && ok && at.of.responded.Load() {
		// No new token is available, but returning an error would close the connection, whose login is valid for two more hours. Return
		// empty credentials instead: the client library then keeps the connection open and asks again later.
		return valkey.AuthCredentials{RefreshAfter: time.Now().Add(min(i.loginAgain(), iamRetry))}, nil
	}
	if err != nil {
		return valkey.AuthCredentials{}, notSentError{err}
	}
	// Schedule the next login by the process's clock, not the signing clock i.Now.
	return valkey.AuthCredentials{Username: i.User, Password: token, RefreshAfter: time.Now().Add(i.loginAgain())}, nil
}
