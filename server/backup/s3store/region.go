package s3store

import (
	"context"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	endpoints "github.com/aws/smithy-go/endpoints"
)

// regionName keeps a server's header from changing more than the region in the endpoint's host name.
var regionName = regexp.MustCompile(`^[a-z0-9-]{1,40}$`)

// otherRegion returns the bucket's region if the request was refused because it was signed for another, or else "".
func otherRegion(req *http.Request, res *http.Response) string {
	if res.StatusCode != http.StatusMovedPermanently && res.StatusCode != http.StatusBadRequest {
		return ""
	}
	region, signature := res.Header.Get("X-Amz-Bucket-Region"), req.Header.Get("Authorization")
	if !regionName.MatchString(region) || signature == "" || strings.Contains(signature, "/"+region+"/") {
		return ""
	}
	return region
}

// wrongRegionError makes the SDK send the request again, to that region.
type wrongRegionError string

func (e wrongRegionError) Error() string { return "the bucket is in the region " + string(e) }

// RetryableError is what retry.RetryableError looks for.
func (wrongRegionError) RetryableError() bool { return true }

// regionResolver chooses each attempt's endpoint, and with it the signature's region.
type regionResolver struct {
	next   s3.EndpointResolverV2
	region *atomic.Pointer[string]
}

// ResolveEndpoint implements s3.EndpointResolverV2.
func (r regionResolver) ResolveEndpoint(ctx context.Context, p s3.EndpointParameters) (endpoints.Endpoint, error) {
	p.Region = r.region.Load()
	return r.next.ResolveEndpoint(ctx, p)
}
