// Linked into the static program. A static glibc still loads the modules that /etc/nsswitch.conf names (mdns, resolve,
// myhostname), and can crash in them. This limits it to the sources that are built in.
#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#error "files and dns are built in only since glibc 2.34"
#endif

__attribute__((constructor)) static void use_built_in_sources(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
}
