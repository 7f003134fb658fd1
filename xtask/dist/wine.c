/*
 * A stand-in for bcryptprimitives.dll, which lets the command and the C library run under Wine 8 in the checks.
 *
 * Wine 8 lacks that library, from which Rust's std takes random bytes. It also rejects two socket options that
 * quinn uses, so the library redirects the program's calls for those.
 */
#include <winsock2.h>
#include <ws2tcpip.h>
#include <windows.h>
#include <ntsecapi.h>
#include <string.h>

/* IP_RECVECN and IPV6_RECVECN. */
#define RECEIVE_ECN 50

__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE bytes, SIZE_T length) {
    return RtlGenRandom(bytes, (ULONG)length);
}

static int WINAPI set_option(SOCKET socket, int level, int name, const char *value, int length) {
    if (name == RECEIVE_ECN && (level == IPPROTO_IP || level == IPPROTO_IPV6)) {
        return 0;
    }
    return setsockopt(socket, level, name, value, length);
}

static int WINAPI get_option(SOCKET socket, int level, int name, char *value, int *length) {
    int result = getsockopt(socket, level, name, value, length);
    /* Windows answers this for an IPv4 socket too. */
    if (result != 0 && level == IPPROTO_IPV6 && name == IPV6_V6ONLY) {
        *value = 1;
        return 0;
    }
    return result;
}

/* Replaces a function in the import table of the C library if that is loaded, and otherwise in the program's. */
static void redirect(const char *function, ULONG_PTR replacement) {
    HMODULE module = GetModuleHandleW(L"peerchannel_c.dll");
    BYTE *base = (BYTE *)(module ? module : GetModuleHandleW(NULL));
    IMAGE_NT_HEADERS *headers = (void *)(base + ((IMAGE_DOS_HEADER *)base)->e_lfanew);
    DWORD imports = headers->OptionalHeader.DataDirectory[IMAGE_DIRECTORY_ENTRY_IMPORT].VirtualAddress;
    for (IMAGE_IMPORT_DESCRIPTOR *library = (void *)(base + imports); library->Name; library++) {
        ULONG_PTR *names = (void *)(base + library->OriginalFirstThunk);
        ULONG_PTR *addresses = (void *)(base + library->FirstThunk);
        for (size_t i = 0; names[i]; i++) {
            if (IMAGE_SNAP_BY_ORDINAL(names[i])) {
                continue;
            }
            IMAGE_IMPORT_BY_NAME *import = (void *)(base + names[i]);
            if (strcmp((const char *)import->Name, function) == 0) {
                DWORD protection;
                VirtualProtect(&addresses[i], sizeof addresses[i], PAGE_READWRITE, &protection);
                addresses[i] = replacement;
                VirtualProtect(&addresses[i], sizeof addresses[i], protection, &protection);
            }
        }
    }
}

BOOL WINAPI DllMain(HINSTANCE library, DWORD reason, void *reserved) {
    (void)library;
    (void)reserved;
    if (reason == DLL_PROCESS_ATTACH) {
        redirect("setsockopt", (ULONG_PTR)set_option);
        redirect("getsockopt", (ULONG_PTR)get_option);
    }
    return TRUE;
}
