#if NETFRAMEWORK
using System.Collections.ObjectModel;
using System.IdentityModel.Claims;
using System.IdentityModel.Policy;
using System.Security.Principal;

namespace PeerChannel.ServiceModel;

/// <summary>
/// Stands for <c>ServiceSecurityContext</c>, whose <c>Current</c> only WCF can set. A <c>using</c> alias gives it that name.
/// </summary>
public sealed class PeerSecurityContext
{
    private PeerSecurityContext(string? name)
    {
        PrimaryIdentity = new GenericIdentity(name ?? "");
        AuthorizationContext = new Claims(name is null ? [] : [new DefaultClaimSet(Claim.CreateNameClaim(name))]);
    }

    /// <summary>The context of the call that is being handled, or null outside an operation.</summary>
    public static PeerSecurityContext? Current => PeerCall.Current is null ? null : new PeerSecurityContext(PeerCall.VerifiedName);

    /// <summary>Has <see cref="PeerCall.VerifiedName"/> as its name, which is empty for an anonymous caller.</summary>
    public IIdentity PrimaryIdentity { get; }

    /// <summary>Whether the caller has no verified name.</summary>
    public bool IsAnonymous => !PrimaryIdentity.IsAuthenticated;

    /// <summary>Has the verified name as its only claim, of the type <c>ClaimTypes.Name</c>.</summary>
    public AuthorizationContext AuthorizationContext { get; }

    private sealed class Claims(ClaimSet[] sets) : AuthorizationContext
    {
        public override string Id { get; } = Guid.NewGuid().ToString();

        public override ReadOnlyCollection<ClaimSet> ClaimSets { get; } = new(sets);

        public override DateTime ExpirationTime => DateTime.MaxValue;

        public override IDictionary<string, object> Properties { get; } = new Dictionary<string, object>();
    }
}
#endif
