"""The table of simulated machines."""

from dataclasses import dataclass, replace


@dataclass(frozen=True)
class Process:
    pid: int
    used_mib: int
    load: int = 0
    draws: bool = False
    is_listed: bool = True  # WSL2 lists no program of Windows


@dataclass(frozen=True)
class Card:
    """An NVIDIA card. Without `total_mib` it uses the machine's memory."""

    model: str
    total_mib: int
    compute_capability: str
    processes: tuple[Process, ...] = ()
    slices: tuple[Card, ...] = ()
    lost: bool = False
    miscalculates: bool = False


@dataclass(frozen=True)
class SysfsCard:
    """A GPU of AMD or Intel, as its files in sysfs."""

    address: str
    files: dict[str, object]


@dataclass(frozen=True)
class Machine:
    cards: tuple[Card, ...] = ()
    others: tuple[SysfsCard, ...] = ()
    driver: str = "550.163.01"
    cuda: int = 12040
    mismatched: bool = False
    wsl: bool = False


DESKTOP = Process(pid=1, used_mib=1_000, load=4, draws=True)
GAME = Process(pid=2, used_mib=1_500, load=93, draws=True)
# What a real RTX 3070 showed under WSL2: github.com/XuehaiPan/nvitop/issues/49
WINDOWS_DESKTOP = Process(pid=0, used_mib=2_880, load=7, is_listed=False)

RTX_4090 = Card("NVIDIA GeForce RTX 4090", 24_564, "8.9")
RTX_3070_WITH_SCREEN = Card("NVIDIA GeForce RTX 3070", 8_192, "8.6", (DESKTOP,))
A100 = Card("NVIDIA A100-SXM4-80GB", 81_920, "8.0")
A100_SLICE = Card(f"{A100.model} MIG 1g.10gb", 9_728, "8.0")
INTEL_GRAPHICS = SysfsCard("0000:00:02.0", {"vendor": "0x8086", "device": "0xa780"})
RYZEN_GRAPHICS = SysfsCard(
    "0000:65:00.0",
    {
        "vendor": "0x1002",
        "device": "0x15bf",
        "mem_info_vram_total": 4 << 30,
        "hwmon/hwmon2/in1_label": "vddnb",
    },
)
RADEON = SysfsCard(
    "0000:23:00.0",
    {
        "vendor": "0x1002",
        "device": "0x744c",
        "mem_info_vram_total": 24_560 << 20,
        "mem_info_vram_used": 900 << 20,
    },
)

GAMING_PC = Machine((RTX_3070_WITH_SCREEN, RTX_4090), (INTEL_GRAPHICS,))
MACHINES = {
    "gaming PC": GAMING_PC,
    "laptop": Machine((Card("NVIDIA GeForce RTX 4060 Laptop GPU", 8_188, "8.9"),), (RYZEN_GRAPHICS,)),
    "office PC": Machine(others=(INTEL_GRAPHICS,)),
    "two unlike cards": Machine((Card("NVIDIA L40S", 46_068, "8.9"), Card("NVIDIA L4", 23_034, "8.9"))),
    "two vendors": Machine((RTX_4090,), (RADEON,)),
    "eight-card server": Machine((A100,) * 8),
    "MIG": Machine((replace(A100, slices=(A100_SLICE,) * 2), A100)),
    "unified memory": Machine((Card("NVIDIA GB10", 0, "12.1"),), driver="580.95.05", cuda=13000),
    "AMD": Machine(others=(RYZEN_GRAPHICS, RADEON)),
    "WSL2": Machine((RTX_4090,) * 2, driver="576.88", cuda=12090, wsl=True),
    "Windows PC": Machine(
        (replace(RTX_3070_WITH_SCREEN, processes=(WINDOWS_DESKTOP,)),), driver="576.88", cuda=12090, wsl=True
    ),
    "old driver": Machine((Card("NVIDIA GeForce GTX 1080", 8_192, "6.1"),), driver="470.256.02", cuda=11040),
    "mismatched driver": replace(GAMING_PC, mismatched=True),
    "lost card": Machine((replace(RTX_4090, lost=True), RTX_4090)),
}
